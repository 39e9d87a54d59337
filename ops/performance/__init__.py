"""The chart in the README's section on performance."""
