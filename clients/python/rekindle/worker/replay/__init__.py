"""Holds the code that makes a role see the same things on replay: messages, signals, time, random values and the order of its tasks."""
