"""The parts that the integrations with agent frameworks share. Importing this package loads no framework."""
