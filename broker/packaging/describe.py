"""Writes the licenses and the CycloneDX bill of materials of the static binary.

    describe.py TRIPLE C_COMPILER DIRECTORY

`release` runs this in the root of the workspace. It lists what is linked into the binary, and so no build
scripts or procedural macros. Anything without a license text is an error.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import textwrap
import tomllib
from datetime import datetime, timezone
from pathlib import Path
from urllib.parse import quote

LICENSE_FILE = re.compile(r"(licen[sc]e|unlicense|copying|copyright|notice)(?!.*\.rs$)", re.IGNORECASE)
COMMON = Path("/usr/share/common-licenses")
# Crates whose manifest has a file instead of an expression.
EXPRESSIONS = {"webpki": "ISC"}
# The crates that link native code, with the library that each bundles: name, license, header, and the
# pattern of its version there. The C code of ring is its own.
BUNDLED = {
    "libmimalloc-sys": ("mimalloc", "MIT", "mimalloc/include/mimalloc.h",
                        r"MI_MALLOC_VERSION (\d)(\d\d)(\d\d)"),
    "zstd-sys": ("zstd", "BSD-3-Clause", "zstd/lib/zstd.h",
                 r"_MAJOR +(\d+)\n.*_MINOR +(\d+)\n.*_RELEASE +(\d+)"),
    "ring": None,
}
INTRODUCTION = """\
The program vltava contains the software that is listed below, and Rust's standard library, whose notices are
in RUST-LICENSES.html.

It is linked statically with the GNU C Library (glibc), which is covered by the GNU Lesser General Public
License, version 2.1 or later. The source of that library is the distribution's source package glibc, in the
version below. You may change the library and link the program with your version: build Vltava's source with
broker/packaging/release on a machine that has it.
"""


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def component(kind, name, version, expression, query=""):
    purl = f"pkg:{kind}/{name}@{quote(version)}{query}"
    return {"type": "library", "bom-ref": purl, "name": name, "version": version, "purl": purl,
            "licenses": [{"expression": expression}]}


def linked_crates(triple):
    """The dependencies of each (name, version); the binary's crate is the first.

    `cargo metadata` cannot provide this: it adds up the features of the whole workspace.
    """
    tree = output("cargo", "tree", "--locked", "--target", triple, "-p", "vltava-cli",
                  "--edges", "normal,no-proc-macro", "--prefix", "depth", "--color", "never")
    crates, path = {}, []
    for depth, name, version in re.findall(r"^(\d+)(\S+) v(\S+)", tree, re.MULTILINE):
        path[int(depth):] = [(name, version)]
        crates.setdefault(path[-1], set())
        if len(path) > 1:
            crates[path[-2]].add(path[-1])
    return crates


def license_texts(package, expression):
    files = [Path(directory, name) for directory, _, names in os.walk(Path(package["manifest_path"]).parent)
             for name in names if LICENSE_FILE.match(name)]
    if not files and "Apache-2.0" in expression.split(" OR "):
        files = [COMMON / "Apache-2.0"]
    # 0BSD requires no notice. The text of mimalloc is that of libmimalloc-sys, from the same repository.
    if not files and expression != "0BSD" and package["name"] != "mimalloc":
        sys.exit(f"release: cannot find the license text of {package['name']}")
    return [file.read_text(encoding="utf-8", errors="replace") for file in sorted(files)]


def bundled_library(package):
    if package["links"] and package["name"] not in BUNDLED:
        sys.exit(f"release: {package['name']} links a native library: add it to BUNDLED in describe.py")
    if not BUNDLED.get(package["name"]):
        return None
    name, expression, header, pattern = BUNDLED[package["name"]]
    found = re.search(pattern, (Path(package["manifest_path"]).parent / header).read_text(encoding="utf-8"))
    if not found:
        sys.exit(f"release: cannot find the version of {name} in {header}")
    return component("generic", name, ".".join(str(int(part)) for part in found.groups()), expression)


def system_libraries(compiler):
    """The components that the C compiler links, each with its license texts."""
    vendor = re.search(r'^ID="?(\w+)', Path("/etc/os-release").read_text(), re.MULTILINE)[1]
    for name, library, expression, text in [("glibc", "libc.a", "LGPL-2.1-or-later", "LGPL-2.1"),
                                            ("gcc", "libgcc.a", "GPL-3.0-or-later WITH GCC-exception-3.1", "GPL-3")]:
        path = Path(output(compiler, f"-print-file-name={library}").strip()).resolve()
        owner = output("dpkg-query", "--search", path).split(": ")[0]
        # The package of a cross compiler names the library's source in Built-Using.
        sources = output("dpkg-query", "-W", "-f", "${Built-Using}, ${source:Package} (= ${source:Version})", owner)
        source = re.search(rf"\b({name}[-\d]*) \(= (\S+)\)", sources)
        if not source:
            sys.exit(f"release: cannot find the source of {name} in the package {owner}")
        files = [Path("/usr/share/doc", owner.split(":")[0], "copyright"), COMMON / text]
        yield (component(f"deb/{vendor}", *source.groups(), expression, "?arch=source"),
               [file.read_text(encoding="utf-8") for file in files])


def describe(triple, compiler):
    """All components, the binary first: (component, references of its dependencies, license texts)."""
    metadata = output("cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", triple)
    packages = {(it["name"], it["version"]): it for it in json.loads(metadata)["packages"]}
    locked = tomllib.loads(Path("Cargo.lock").read_text())["package"]
    checksums = {(it["name"], it["version"]): it.get("checksum") for it in locked}

    def crate(key):
        package = packages[key]
        expression = package["license"] or EXPRESSIONS.get(key[0])
        if not expression:
            sys.exit(f"release: {key[0]} names no license: add it to EXPRESSIONS in describe.py")
        # Our own crates are in no registry.
        return component("cargo" if package["source"] else "generic", *key, expression.replace("/", " OR "))

    parts = []
    for key, dependencies in linked_crates(triple).items():
        own, references, texts = crate(key), [crate(it)["bom-ref"] for it in dependencies], []
        if packages[key]["source"]:
            own["hashes"] = [{"alg": "SHA-256", "content": checksums[key]}]
            texts = license_texts(packages[key], own["licenses"][0]["expression"])
        parts.append((own, references, texts))
        if library := bundled_library(packages[key]):
            references.append(library["bom-ref"])
            parts.append((library, [], []))
    rust = component("generic", "rust-std", output("rustc", "--version").split()[1], "MIT OR Apache-2.0")
    for library, texts in [(rust, []), *system_libraries(compiler)]:
        parts[0][1].append(library["bom-ref"])
        parts.append((library, [], texts))
    return parts[:1] + sorted(parts[1:], key=lambda part: (part[0]["name"], part[0]["version"]))


def bill_of_materials(parts):
    time = datetime.fromtimestamp(int(os.environ["SOURCE_DATE_EPOCH"]), timezone.utc)
    return json.dumps({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"timestamp": time.isoformat(), "component": parts[0][0] | {"type": "application"}},
        "components": [own for own, _, _ in parts[1:]],
        "dependencies": [{"ref": own["bom-ref"], "dependsOn": sorted(on)} for own, on, _ in parts],
    }, indent=1) + "\n"


def notices(parts):
    """The list of components, and then each distinct text once, with the components that have it."""
    lines, users = [INTRODUCTION], {}
    for own, _, texts in parts:
        name = f"{own['name']} {own['version']}"
        lines.append(f"{name}: {own['licenses'][0]['expression']}")
        for text in dict.fromkeys(text.strip("\n") for text in texts):
            users.setdefault(text, []).append(name)
    for text, names in users.items():
        lines += ["", "=" * 110, textwrap.fill(", ".join(names), 110, break_on_hyphens=False), "=" * 110, text]
    return "\n".join(lines) + "\n"


def main(triple, compiler, directory):
    parts = describe(triple, compiler)
    Path(directory, "sbom.cdx.json").write_text(bill_of_materials(parts), encoding="utf-8")
    Path(directory, "THIRD-PARTY-LICENSES").write_text(notices(parts), encoding="utf-8")
    shutil.copyfile("LICENSE", Path(directory, "LICENSE"))
    sysroot = output("rustc", "--print", "sysroot").strip()
    shutil.copyfile(f"{sysroot}/share/doc/rust/COPYRIGHT-library.html", Path(directory, "RUST-LICENSES.html"))


if __name__ == "__main__":
    main(*sys.argv[1:])
