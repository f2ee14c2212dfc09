"""The scale checks. Each module has a `main` that runs in the sandbox."""
