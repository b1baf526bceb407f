from tests.api.importing.conftest import cluster, target  # noqa: F401
