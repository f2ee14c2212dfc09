# Adds encryption at rest to compose.yaml or compose.tls.yaml. See README.md.
x-member: &member
  environment: {REKINDLE_KEY_FILE: /trust/key}
  volumes: ["${KEY_FILE:?the absolute path of the file from rekindle cluster key create}:/trust/key:ro"]

services:
  node1: *member
  node2: *member
  node3: *member
  east: *member
  west: *member
