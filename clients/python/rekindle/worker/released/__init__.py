"""What only the programs and journals of earlier releases need. These modules are frozen."""
