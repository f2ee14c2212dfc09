"""Programs as source files, which are edited between a kill or a wait and the replay."""
