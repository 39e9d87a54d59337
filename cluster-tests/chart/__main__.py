"""Tests the Helm chart without a cluster: python3 -m cluster-tests.chart [BINARY]

It needs only helm. With a smartswitch binary, it also checks the rendered configurations.
"""

import sys
import unittest

from . import machine_files, rendering

if len(sys.argv) > 1:
    rendering.Configurations.binary = sys.argv[1]
suite = unittest.TestSuite(map(unittest.defaultTestLoader.loadTestsFromModule, [rendering, machine_files]))
sys.exit(not unittest.TextTestRunner().run(suite).wasSuccessful())
