import pytest

from api.operator.minio.admin import encryption


@pytest.fixture
def derivations(monkeypatch):
    """Bodies stay in clear, because each key derivation takes a tenth of a second."""
    secrets = []
    for name in ("encrypt", "decrypt"):
        monkeypatch.setattr(encryption, name, lambda secret, data: secrets.append(secret) or data)
    return secrets
