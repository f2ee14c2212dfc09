"""Repairs one step of a program, and compares the outcome with a plain run of the corrected program."""
