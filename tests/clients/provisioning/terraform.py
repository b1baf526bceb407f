"""Terraform in a working folder."""

import json
import shutil
from pathlib import Path

from tests.clients.environments import terraform_with_provider
from tests.clients.manual_examples import example
from tests.clients.scenarios.steps import new_name

FOLDER = Path(__file__).parent


class Terraform:
    """A working folder with these files. `settings` are added to the provider's block."""

    def __init__(self, programs, files, settings=""):
        self.programs, self.name = programs, new_name("terraform")
        self.program, plugins = terraform_with_provider()
        provider = example("Terraform").replace("http://s3.localhost:9000", programs.store.access.endpoint)
        (programs.folder / "provider.tf").write_text(provider.replace("{\n", f"{{\n{settings}\n", 1))
        for file in files:
            shutil.copy(file, programs.folder)
        # With `init`, each command would first hash the provider's program, which has more than a gigabyte.
        [folder] = plugins.glob("*/hashicorp/aws/*/*")
        override = f'provider_installation {{\n dev_overrides {{ "hashicorp/aws" = "{folder}" }}\n}}\n'
        (programs.home / ".terraformrc").write_text(override)

    def __call__(self, command, *arguments):
        return self.programs(self.program, command, "-no-color", *arguments, timeout_s=600)

    def apply(self, tags):
        """Apply the files with these tags. A plan must then find nothing to change."""
        (self.programs.folder / "terraform.tfvars.json").write_text(json.dumps({"name": self.name, "tags": tags}))
        self("apply", "-auto-approve")
        self("plan", "-detailed-exitcode")
