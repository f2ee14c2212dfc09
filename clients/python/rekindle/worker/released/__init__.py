"""What only the journals of earlier releases need. These modules are frozen."""
