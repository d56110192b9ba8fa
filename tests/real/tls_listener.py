"""An additional listener with TLS, which is the same for Strandline and Kafka. The plaintext one remains for setup."""

from pathlib import Path

from tests.real.clients.login import MECHANISM, Login
from tests.real.ports import reserve_ports
from tests.real.systems import HOST, run_to_end


class TlsListener:
    """A self-signed RSA 2048 certificate and one port per broker. Broker i listens on `port` + i.

    With `login`, clients also authenticate with SCRAM. Without it, replication uses TLS too.
    """

    def __init__(self, directory: Path, brokers: int, login: Login | None = None) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.port = reserve_ports(brokers)
        self.login = login
        self.certificate = directory / "certificate.pem"
        self.key_and_certificate = directory / "listener.pem"
        self._users = directory / "users.yaml"
        self._protocol = "SASL_SSL" if login else "SSL"
        key = directory / "key.pem"
        # fmt: off
        run_to_end(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "90", "-subj", "/CN=benchmark",
                    "-addext", f"subjectAltName=IP:{HOST}", "-keyout", str(key), "-out", str(self.certificate)])
        # fmt: on
        self.key_and_certificate.write_text(key.read_text() + self.certificate.read_text())
        if login:
            self._users.write_text(f"users: {{{login.user}: {{password: '{login.password}'}}}}\n")

    @property
    def bootstrap(self) -> str:
        """`host:port` of broker 0."""
        return f"{HOST}:{self.port}"

    def strandline_options(self) -> list[str]:
        """Return the arguments of `strandline dev`."""
        return [
            f"--listener={self._protocol}://{self.bootstrap}",
            f"--config=ssl_certificate_file={self.certificate}",
            f"--config=ssl_key_file={self.key_and_certificate}",
            f"--config=sasl_users_file={self._users}"
            if self.login
            else "--config=inter_broker_encryption=true",
        ]

    def kafka_properties(self, broker: int, plaintext_listener: str) -> dict[str, str]:
        """Return the settings of one Kafka broker."""
        listeners = f"{plaintext_listener},{self._protocol}://{HOST}:{self.port + broker}"
        return {
            "listeners": listeners,
            "advertised.listeners": listeners,
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL",
            "inter.broker.listener.name": "PLAINTEXT" if self.login else "SSL",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(self.key_and_certificate),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(self.certificate),
            "sasl.enabled.mechanisms": MECHANISM,
            f"listener.name.sasl_ssl.{MECHANISM.lower()}.sasl.jaas.config": (
                "org.apache.kafka.common.security.scram.ScramLoginModule required;"
            ),
        }

    def kafka_format_flags(self) -> list[str]:
        """Return the flags that create the user when the storage of Kafka's controller is formatted."""
        if self.login is None:
            return []
        return [f"--add-scram={MECHANISM}=[name={self.login.user},password={self.login.password}]"]
