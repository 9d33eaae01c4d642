"""The two brokers that run/tests/mqtt_test.sh has planned."""

from support.broker import Broker
from support.fabric import Fabric


def planned_fabric():
    """Only the plant allows TLS 1.2."""
    hub = Broker("hub", "home", ["GLOCAL_MQTT_TLS12=false"])
    plant = Broker("plant", "plant", ["GLOCAL_MQTT_TLS12=true"])
    return Fabric([hub, plant])
