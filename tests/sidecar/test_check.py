"""`ruvector-sidecar check` passes a correct program, and names the rule that a broken one violates."""

from __future__ import annotations

import json
import re
import sys
import tempfile
import unittest
from pathlib import Path

from sidecars import EXAMPLES, SCRIPTED_INDEX, run_check


class Check(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.samples = Path(folder.name) / "samples.json"
        self.samples.write_text(json.dumps({"values": list(range(30)), "queries": [{}]}))

    def assert_fails(self, rule: str, *arguments: str) -> None:
        done = run_check(self.samples, [*SCRIPTED_INDEX, *arguments], "--seed", "7")
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertIn(f'FAILED: rule "{rule}": ', done.stdout)
        self.assertRegex(done.stdout, r"seed 7\b")

    def test_correct_programs_pass(self) -> None:
        for arguments in ([], ["--persistent"]):
            with self.subTest(arguments):
                done = run_check(self.samples, [*SCRIPTED_INDEX, *arguments], "--seed", "7")
                self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
                self.assertIn("passed: ", done.stdout)
                self.assertNotIn("warning: ", done.stderr)

    def test_index_that_loses_rewritten_rows_gets_a_warning(self) -> None:
        for bug, how in (("wears-by-puts", "overwritten"), ("wears-by-removals", "deleted and written again")):
            with self.subTest(bug):
                done = run_check(self.samples, [*SCRIPTED_INDEX, "--bug", bug], "--rounds", "1", "--seed", "7")
                self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
                self.assertIn(f"warning: queries miss rows that were {how} 100 times", done.stderr)

    def test_example_in_the_python_readme_passes(self) -> None:
        readme = (EXAMPLES.parents[1] / "clients" / "python" / "README.md").read_text("utf-8")
        [code] = re.findall(r"```python\n(from ruvector_cluster\.sidecar .*?)```", readme, re.S)
        self.samples.write_text(json.dumps({"values": ["red fox", "red hen", "dog"], "queries": ["red"]}))
        done = run_check(self.samples, [sys.executable, "-c", code], "--rounds", "2", "--seed", "7")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_index_in_memory_that_ignores_deletes(self) -> None:
        self.assert_fails("deletes", "--bug", "ignores-deletes")

    def test_persistent_index_that_ignores_deletes(self) -> None:
        self.assert_fails("deletes", "--bug", "ignores-deletes", "--persistent")

    def test_index_with_wrong_stamps(self) -> None:
        self.assert_fails("stamps", "--bug", "keeps-first-stamp", "--persistent")

    def test_index_that_ignores_overwrites(self) -> None:
        self.assert_fails("results", "--bug", "keeps-first-value")

    def test_indexes_in_memory_that_share_their_rows(self) -> None:
        self.assert_fails("isolation", "--bug", "shares-rows")

    def test_persistent_indexes_that_share_their_rows(self) -> None:
        self.assert_fails("isolation", "--bug", "shares-rows", "--persistent")

    def test_programs_that_filter_wrongly(self) -> None:
        for bug in ("ignores-prefix", "omits-separator", "ignores-case", "filters-last"):
            with self.subTest(bug):
                done = run_check(self.samples, [*SCRIPTED_INDEX, "--bug", bug], "--rounds", "1", "--seed", "7")
                self.assertIn('FAILED: rule "partitions": ', done.stdout, done.stderr)

    def test_program_that_does_not_exit(self) -> None:
        self.assert_fails("exit", "--bug", "never-exits")

    def test_program_that_responds_with_garbage(self) -> None:
        self.samples.write_text(json.dumps({"values": [1, 2], "queries": [{"do": "garbage"}]}))
        self.assert_fails("protocol")

    def test_program_that_refuses_the_samples(self) -> None:
        self.samples.write_text(json.dumps({"values": [1, {"do": "error in validate"}], "queries": [{}]}))
        self.assert_fails("validate")

    def test_bad_samples_exit_with_2_and_name_the_file(self) -> None:
        for text in ("", "[]", '{"values": [1], "queries": [1]}', '{"values": [1, 1], "queries": [1]}', '{"values": [1, 2], "queries": []}'):
            with self.subTest(text):
                self.samples.write_text(text)
                done = run_check(self.samples, SCRIPTED_INDEX)
                self.assertEqual(done.returncode, 2, done.stdout + done.stderr)
                self.assertIn("samples.json", done.stderr)
