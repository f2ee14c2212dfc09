"""Checks that programs and data of earlier releases still work with a build. See CONTRIBUTING.md."""
