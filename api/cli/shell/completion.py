"""`trilith completion`: the script with which a shell completes commands, options, buckets and keys.

The scripts are click's, with three changes for keys: bash gets special characters escaped, words that bash splits at
colons are joined, and no shell adds a space after a slash.
"""

import re
from itertools import pairwise

import click
from click.shell_completion import BashComplete, CompletionItem, ZshComplete, add_completion_class, get_completion_class

_SPECIAL = re.compile(r"([^\w/.,:@%+=-])")


@add_completion_class
class _Bash(BashComplete):
    name = "bash"
    source_template = BashComplete.source_template.replace("read type value", "read -r type value").replace(
        "    return 0\n", "    [[ ${COMPREPLY[0]-} == */ ]] && compopt -o nospace\n    return 0\n"
    )

    _kept = ""
    """The word up to its last colon: bash replaces only what follows."""

    def get_completion_args(self) -> tuple[list[str], str]:
        """The words before the cursor and the one at it. bash passes `s3://box` as `s3`, `:` and `//box`."""
        args, incomplete = super().get_completion_args()
        words: list[str] = []
        for before, word in pairwise(["", *args, incomplete]):
            if words and word and ":" in (before, word):
                words[-1] += word
            else:
                words.append(word)
        self._kept = words[-1] if incomplete == ":" else words[-1].removesuffix(incomplete)
        return words[:-1], words[-1]

    def format_completion(self, item: CompletionItem[str]) -> str:
        """A line for the script, with the value as it is written on a command line."""
        return f"{item.type},{_SPECIAL.sub(r'\\\1', item.value.removeprefix(self._kept))}"


@add_completion_class
class _Zsh(ZshComplete):
    name = "zsh"
    source_template = ZshComplete.source_template.replace(
        "compadd -U -V unsorted -a completions",
        "local -a levels=(${(M)completions:#*/})\n"
        "        compadd -U -V unsorted -S '' -a levels\n"
        "        completions=(${completions:#*/})\n"
        "        compadd -U -V unsorted -a completions",
    )


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Print the script for completion in a shell.

    It completes commands, options, buckets and keys.

    \b
    bash: trilith completion bash > ~/.local/share/bash-completion/completions/trilith
    zsh:  trilith completion zsh > ~/.zfunc/_trilith    (a folder in $fpath)
    fish: trilith completion fish > ~/.config/fish/completions/trilith.fish
    """
    found = get_completion_class(shell)
    assert found is not None
    root = click.get_current_context().find_root().command
    click.echo(found(root, {}, "trilith", "_TRILITH_COMPLETE").source(), nl=False)
