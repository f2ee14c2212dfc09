"""Compares each replay of a workflow whose timers race its calls with the first run."""
