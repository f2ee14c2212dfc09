import pytest


@pytest.fixture
def stored(tmp_path, monkeypatch):
    """Returns a function that lists the ledger's amounts, or the mailed links, of one order."""
    monkeypatch.setenv("REVIEW_DIRECTORY", str(tmp_path))

    def stored(kind, order):
        lines = [file.read_text().split() for file in tmp_path.glob(f"{kind}/*")]
        return sorted(line[1] for line in lines if line and line[0] == order)

    return stored
