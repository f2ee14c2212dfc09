import argparse

from harness import versions


def test_a_system_is_named_with_the_version_that_its_binary_reports(tmp_path):
    binary = tmp_path / "rekindle"
    binary.write_text('#!/bin/sh\necho "rekindle 7.1.0 ($1)"\necho details\n')
    binary.chmod(0o755)
    described = versions.describe("rekindle", argparse.Namespace(rekindle=str(binary)))
    assert described.startswith("rekindle 7.1.0 (--version) with Python 3.")
