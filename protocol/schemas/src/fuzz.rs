//! Mutated schemas and payloads of all formats.
