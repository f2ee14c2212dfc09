"""Holds the code that saves a role's checkpoints, and that brings a restored role back to its checkpoint, even after an edit."""
