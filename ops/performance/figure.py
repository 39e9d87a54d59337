"""A measured value with the range of its rounds."""

from __future__ import annotations

import statistics
from dataclasses import dataclass


@dataclass(frozen=True)
class Figure:
    median: float
    least: float
    greatest: float

    @classmethod
    def exact(cls, value: float) -> Figure:
        return cls(value, value, value)

    @classmethod
    def median_of(cls, workloads: list[Figure]) -> Figure:
        """Returns the median of several workloads. Its range covers all rounds of all of them."""
        return cls(
            statistics.median(workload.median for workload in workloads),
            min(workload.least for workload in workloads),
            max(workload.greatest for workload in workloads),
        )

    def __truediv__(self, other: Figure) -> Figure:
        """Returns the quotient of the medians. Its range covers each pair of rounds."""
        return Figure(self.median / other.median, self.least / other.greatest, self.greatest / other.least)

    def inverse(self) -> Figure:
        return Figure.exact(1) / self
