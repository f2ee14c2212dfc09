"""The runtime that hosts role instances and speaks worker protocol 2. It needs only the standard library."""
