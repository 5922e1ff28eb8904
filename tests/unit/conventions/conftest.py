import pytest

from tests.unit.conventions import syntax


@pytest.fixture(scope="package", autouse=True)
def forget_syntax_trees():
    """Free the trees afterwards, or the later tests' garbage collections would visit them."""
    yield
    syntax.forget()
