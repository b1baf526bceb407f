import pytest

from tests.clients.brokers.servers import Kafka, Nats, RabbitMq


@pytest.fixture(scope="package", params=[Nats, Kafka, RabbitMq], ids=lambda kind: kind.__name__.lower())
def broker(request, tmp_path_factory):
    with request.param(tmp_path_factory.mktemp("broker")) as server:
        yield server
