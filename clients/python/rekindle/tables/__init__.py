"""Reads and writes the CSV files, data frames and output files of `App.map` and `rekindle.read_csv`."""
