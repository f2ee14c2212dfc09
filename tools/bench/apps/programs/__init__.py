"""The Rekindle apps under test, and the code that they share with the other systems."""
