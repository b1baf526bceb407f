from tests.api.migration.importing.conftest import cluster, target  # noqa: F401
