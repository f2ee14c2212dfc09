"""Holds the code that is needed only to replay the journals and run the bundles that earlier releases stored. These modules are frozen."""
