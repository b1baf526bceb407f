"""Terraform in a working folder."""

import json
import re
import shutil
from pathlib import Path

from tests.clients.environments import terraform_with_provider
from tests.clients.manual_examples import example
from tests.clients.scenarios.steps import new_name
from tests.polling import block_until

FOLDER = Path(__file__).parent


class Terraform:
    """A working folder with these files, and a running provider. `settings` are added to the provider's block.

    Terraform would start the provider several times for each command, and each start takes seconds.
    """

    def __init__(self, programs, files, settings=""):
        self.programs, self.name = programs, new_name("terraform")
        self.program, plugins = terraform_with_provider()
        provider = example("Terraform").replace("http://s3.localhost:9000", programs.store.access.endpoint)
        (programs.folder / "provider.tf").write_text(provider.replace("{\n", f"{{\n{settings}\n", 1))
        for file in files:
            shutil.copy(file, programs.folder)
        [program] = plugins.glob("*/hashicorp/aws/*/*/terraform-provider-*")
        output = programs.home / "provider.out"
        programs.start_for_test(program, "-debug", output=output)
        said = block_until(lambda: re.search(r"(TF_REATTACH_PROVIDERS)='(.*)'", output.read_text()))
        programs.environ[said[1]] = said[2]

    def __call__(self, command, *arguments):
        return self.programs(self.program, command, "-no-color", *arguments, timeout_s=600)

    def apply(self, tags):
        """Apply the files with these tags. A plan must then find nothing to change."""
        (self.programs.folder / "terraform.tfvars.json").write_text(json.dumps({"name": self.name, "tags": tags}))
        self("apply", "-auto-approve")
        self("plan", "-detailed-exitcode")
