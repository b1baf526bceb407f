"""Prints the packages of the image in which this script runs, as a tab-separated table.

A release runs it in the image `minio`, which has the packages of all images. The Debian package has the same Python
and the same libraries from PyPI, and the wheel was tested with them.
"""

import platform
import subprocess
from importlib.metadata import distributions


def licence(metadata):
    """Return a package's licence, which may be declared in any of three metadata fields."""
    classes = [one.rpartition(" :: ")[2] for one in metadata.get_all("Classifier", ()) if one.startswith("License ::")]
    return metadata.get("License-Expression") or ", ".join(classes) or metadata.get("License", "").partition("\n")[0]


print("source\tname\tversion\tlicence")
print(f"image\tpython\t{platform.python_version()}\tPSF-2.0")
for package in sorted(distributions(), key=lambda package: package.name.lower()):
    if package.name != "trilith":
        print("pypi", package.name, package.version, licence(package.metadata), sep="\t", flush=True)
ROW = "debian\t${Package}\t${Version}\tsee /usr/share/doc/${Package}/copyright\n"
subprocess.run(["dpkg-query", "--show", f"--showformat={ROW}"], check=True)
