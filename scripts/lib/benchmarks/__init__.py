"""The benchmarks of scripts/bench.

  setup       the command line: programs, sizes, and which cases are wanted
  targets     starts deployments, and reads their CPU time and memory
  generator   runs slotcast-load
  driver      takes a table of cases through its rounds
  report      medians, ratios, goals and their printing
  sections/   the tables of cases, and what only one section measures
"""
