"""Checks JSON documents against a definition in a JSON Schema.

usage: check_schema.py SCHEMA DEFINITION

Reads one document per line. Prints one line for each: `valid`, or what is wrong with it.
"""
import json
import sys

from jsonschema import Draft202012Validator

with open(sys.argv[1], encoding="utf-8") as file:
    schema = json.load(file)
Draft202012Validator.check_schema(schema)
validator = Draft202012Validator({"$defs": schema["$defs"], "$ref": f"#/$defs/{sys.argv[2]}"})
for line in sys.stdin.buffer:
    error = next(validator.iter_errors(json.loads(line)), None)
    print(f"{error.json_path}: {error.message}" if error else "valid")
