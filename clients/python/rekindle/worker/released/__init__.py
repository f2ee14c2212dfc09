"""Holds the code that is needed only to replay journals that earlier releases wrote. These modules are frozen."""
