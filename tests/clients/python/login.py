"""How clients log in: CLIENT_LOGIN="MECHANISM USER PASSWORD AUTHORITY", or not at all."""

import os
import ssl

LIBRDKAFKA = {}
"""Settings of confluent-kafka."""

PYTHON = {}
"""Arguments of kafka-python and aiokafka."""

if "CLIENT_LOGIN" in os.environ:
    mechanism, user, password, authority = os.environ["CLIENT_LOGIN"].split()
    LIBRDKAFKA = {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": authority,
        "sasl.mechanism": mechanism,
        "sasl.username": user,
        "sasl.password": password,
    }
    PYTHON = {
        "security_protocol": "SASL_SSL",
        "ssl_context": ssl.create_default_context(cafile=authority),
        "sasl_mechanism": mechanism,
        "sasl_plain_username": user,
        "sasl_plain_password": password,
    }
    if mechanism == "SSL":
        LIBRDKAFKA = {
            "security.protocol": "SSL",
            "ssl.ca.location": authority,
            "ssl.certificate.location": password,
            "ssl.key.location": password,
        }
