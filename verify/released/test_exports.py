#!/usr/bin/env python3
"""Tests exports.py on a small crate: freezes it with freeze.py, changes its source, and compares."""

from __future__ import annotations

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
RELEASED = """
pub mod shapes {
    #[non_exhaustive]
    pub struct Point<T> { pub x: T, pub r#type: u8, secret: u8, /* field */ }
    impl<T: Clone> Point<T> { pub fn x(&self) -> T { self.x.clone() } /* method */ }
    pub struct Id(pub u8);
    impl Id { pub const ZERO: Id = Id(0); pub async fn parse<T>(_: T) {} }
    #[non_exhaustive]
    pub enum Shape { Empty, Circle(u8), #[non_exhaustive] Square { side: u8, /* variant field */ }, /* variant */ }
    pub trait Draw { type Output; const SIZE: u8 = 1; fn draw(&self); fn clear(&self) {} /* trait item */ }
    /* item */
}
pub mod nested { pub use crate::shapes; }
pub fn shapes() {}
"""


class Exports(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.document(RELEASED)
        frozen = subprocess.check_output([sys.executable, "-B", HERE / "freeze.py", self.folder], text=True)
        (self.folder / "release.api").write_text(frozen)
        (self.folder / "unreleased.txt").write_text("")

    def document(self, source: str) -> None:
        flags = "- --crate-name ruvector_cluster --crate-type lib --edition 2024 -Z unstable-options --output-format json --document-hidden-items"
        subprocess.run([str(HERE / "rustdoc.sh"), *flags.split(), "-o", str(self.folder)], input=source, text=True, check=True)

    def check(self, *options: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-B", str(HERE / "exports.py"), *options, str(self.folder), str(self.folder)]
        return subprocess.run(command, capture_output=True, text=True)

    def unreleased(self, source: str) -> list[str]:
        self.document(source)
        self.assertEqual(self.check("--update").stderr, "")
        return (self.folder / "unreleased.txt").read_text().replace("ruvector_cluster::", "").splitlines()[1:]

    def test_release_has_no_unreleased_exports(self) -> None:
        self.assertEqual(self.unreleased(RELEASED), [])

    def test_each_kind_of_export_is_listed_once(self) -> None:
        source = RELEASED + "pub use shapes::Id;"
        for place, addition in {
            "field": "pub y: T",
            "method": "pub fn y(&self) {} pub(crate) fn z(&self) {}",
            "variant field": "angle: u8",
            "variant": "Line(u8)",
            "trait item": "fn fill(&self) {}",
            "item": "#[doc(hidden)] pub struct Hidden { pub a: u8 } pub(crate) struct Private;",
        }.items():
            source = source.replace(f"/* {place} */", addition)
        expected = [
            "Id (struct)",
            "shapes::Draw::fill (method)",
            "shapes::Hidden (struct)",
            "shapes::Hidden.a (field)",
            "shapes::Point.y (field)",
            "shapes::Point::y (method)",
            "shapes::Shape::Line (variant)",
            "shapes::Shape::Line.0 (field)",
            "shapes::Shape::Square.angle (field)",
        ]
        self.assertEqual(self.unreleased(source), expected)

    def test_method_named_like_a_released_field_is_new(self) -> None:
        source = RELEASED.replace("/* method */", "pub fn r#type(&self) {}")
        self.assertEqual(self.unreleased(source), ["shapes::Point::type (method)"])

    def test_moved_items_stay_released(self) -> None:
        moved = RELEASED.replace("pub mod shapes", "mod compat") + "pub mod shapes { pub use crate::compat::*; }"
        self.assertEqual(self.unreleased(moved), [])

    def test_unstable_modules_are_skipped(self) -> None:
        unstable = "#[doc(hidden)] pub mod unstable { pub struct Inner { pub a: u8 } }"
        self.assertEqual(self.unreleased(RELEASED.replace("/* item */", unstable) + unstable), [])

    def test_check_fails_until_the_list_matches(self) -> None:
        for source, expected in [(RELEASED + "pub fn new() {}", "+"), (RELEASED, "-")]:
            self.document(source)
            failed = self.check()
            self.assertEqual(failed.returncode, 1)
            self.assertIn(f"  {expected} ruvector_cluster::new (function)\n", failed.stderr)
            self.assertIn("scripts/exports.sh --update", failed.stderr)
            self.check("--update")
            self.assertEqual(self.check().returncode, 0)


if __name__ == "__main__":
    unittest.main()
