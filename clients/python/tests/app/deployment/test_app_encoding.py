"""An app file in an encoding that Python cannot import."""

import pytest

from rekindle.errors import AppError
from rekindle.loader import load


@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize("encoding", ["UTF-16-LE", "UTF-16-BE", "UTF-32-LE", "UTF-32-BE"])
def test_the_error_names_the_encoding(tmp_path, encoding, mark):
    file = tmp_path / "wide.py"
    file.write_text(f"{mark}import rekindle\n", encoding=encoding)
    with pytest.raises(AppError, match=f"encoded as {encoding[:6]}\nhint: save it as UTF-8"):
        load(str(file))
