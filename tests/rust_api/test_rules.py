"""Changes a small crate, and checks which changes the guard refuses."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from .rules import violations
from .rustdoc import ALL_ITEMS, JSON_OUTPUT

RELEASE = """
pub fn removed() {}
pub fn shown() {}
pub fn typed(count: u32) {}
pub struct Moved;
pub fn takes(moved: Moved) {}
pub trait Service { fn first(&self); }
pub enum Command { Start(u8) }
#[derive(Default)]
pub struct Options { pub size: u16 }
pub struct Point { pub x: i8 }
impl From<i8> for Point { fn from(_: i8) -> Point { loop {} } }
pub struct Closed { own: u8 }
impl Closed { pub fn get(&self) -> u8 { 0 } }
impl Iterator for Closed { type Item = u8; fn next(&mut self) -> Option<Self::Item> { None } }
struct Private;
impl From<Point> for Private { fn from(_: Point) -> Self { Self } }
use std::time::Instant;
pub fn at(time: Instant) {}
#[doc(hidden)] pub fn internal() {}
"""

# The old text, the new text, and a part of the report.
REFUSED = [
    ("pub fn removed() {}", "", "function_missing"),
    ("pub fn shown", "#[doc(hidden)] pub fn shown", "rule 1: shop::shown is missing or hidden"),
    ("count: u32", "count: u64", "rule 1: shop::typed has another type"),
    ("size: u16", "size: u32", "rule 1: shop::Options.size has another type"),
    ("Start(u8)", "Start(i8)", "rule 1: shop::Command::Start.0 has another type"),
    ("-> u8 { 0 }", "-> u16 { 0 }", "rule 1: shop::Closed::get has another type"),
    ("<i8> for Point { fn from(_: i8)", "<u8> for Point { fn from(_: u8)", "implementation of core::From"),
    ("type Item = u8", "type Item = u16", "implementation of core::Iterator"),
    ("use std::time::Instant;", "#[doc(hidden)] pub struct Instant;", "rule 1: shop::at has another type"),
    ("fn first(&self);", "fn first(&self); fn second(&self);", "trait_method_added"),
    ("pub x: i8", "pub x: i8, pub y: i8", "rule 3: shop::Point has the new field y"),
    ("pub struct Moved;", "pub struct Moved; pub fn added() {}", "rule 4: shop::added is new"),
    ("impl Closed {", "impl Closed { pub fn set(&self) {}", "rule 4: shop::Closed::set is new"),
]

ALLOWED = [
    ("count: u32", "number: u32"),
    ("pub struct Moved;", "mod inner { pub struct Moved; } pub use inner::Moved;"),
    ("moved: Moved", "moved: inner::Moved"),
    ("pub fn shown", "#[deprecated] pub fn shown"),
    ("fn first(&self);", "fn first(&self); fn second(&self) {}"),
    ("Start(u8)", "Start(u8), Stop"),
    ("size: u16", "size: u16, pub depth: u16"),
    ("impl From<Point> for Private", "impl Private"),
    ("own: u8", "own: u16, more: u8"),
    ("pub fn internal() {}", "pub fn other() {} pub(crate) fn private() {}"),
]


def document(source, folder):
    command = ["rustdoc", "-", "--edition=2024", "--crate-name=shop", "--crate-type=lib", "--out-dir", folder]
    variables = {**os.environ, "RUSTC_BOOTSTRAP": "1"}
    subprocess.run([*command, *JSON_OUTPUT, *ALL_ITEMS], input=source, text=True, env=variables, check=True)
    return Path(folder, "shop.json")


def report(changes):
    source = RELEASE
    for old, new, *_ in changes:
        assert source.count(old) == 1, old
        source = source.replace(old, new)
    with tempfile.TemporaryDirectory() as before, tempfile.TemporaryDirectory() as after:
        return "\n".join(violations(document(RELEASE, before), document(source, after)))


class Rules(unittest.TestCase):
    def test_each_break_is_reported(self):
        text = report(REFUSED)
        for *_, part in REFUSED:
            with self.subTest(part):
                self.assertIn(part, text)

    def test_allowed_changes_pass(self):
        self.assertEqual(report(ALLOWED), "")
