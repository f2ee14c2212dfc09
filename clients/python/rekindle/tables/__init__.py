"""The files and tables that a map reads and writes."""
