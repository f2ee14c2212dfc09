//! Sessions of deployment files. `clients/python/tests/app/deployment/test_json_lines.py` tests their keys and lines.

mod many_workers;
mod moves;
