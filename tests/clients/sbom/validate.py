"""Validates a bill of materials against the schema of CycloneDX 1.5: validate.py FILE"""

import sys
from pathlib import Path

from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator

if error := JsonStrictValidator(SchemaVersion.V1_5).validate_str(Path(sys.argv[1]).read_text()):
    sys.exit(str(error))
