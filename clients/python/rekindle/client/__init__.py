"""The clients of the `Applications` gRPC service."""
