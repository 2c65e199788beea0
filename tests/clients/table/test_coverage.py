"""The tests run what the manual says that they run."""

import unittest

import cells
import manual


class Coverage(unittest.TestCase):
    def test_the_manual_prints_the_tested_recipes(self):
        self.assertIn("Lettuce", manual.tested_recipes())
        self.assertEqual(manual.printed_recipes(), manual.tested_recipes(), "run --update-manual copies them")

    def test_the_gate_has_every_client_at_every_port_and_in_every_event(self):
        played = [(scenario.event, cell) for scenario, taken in cells.gate().items() for cell in taken]
        self.assertEqual({cell for _, cell in played}, {cell for cell in cells.CELLS if cell.is_manual})
        self.assertEqual(len({(event, cell.client) for event, cell in played}), len(cells.EVENTS) * len(cells.LANGUAGES))
