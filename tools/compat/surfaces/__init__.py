"""Observers of the public interfaces.

Each returns a set of *facts*: lines that state one thing that a program may rely on. A build is compatible if every fact
recorded from the baseline still holds. An addition only adds facts; a removal, a rename or a change of type loses one.
"""
