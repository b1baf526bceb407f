"""`trilith completion`: prints the shell script that completes commands, options, buckets and keys.

The scripts come from click, with three changes for object keys: special characters are escaped for bash, words that
bash splits at colons are rejoined, and no shell adds a space after a slash.
"""

import re
from itertools import pairwise

import click
from click.shell_completion import BashComplete, CompletionItem, ZshComplete, add_completion_class, get_completion_class

_SHELL_METACHARACTER = re.compile(r"([^\w/.,:@%+=-])")


@add_completion_class
class _BashCompletion(BashComplete):
    name = "bash"
    source_template = BashComplete.source_template.replace("read type value", "read -r type value").replace(
        "    return 0\n", "    [[ ${COMPREPLY[0]-} == */ ]] && compopt -o nospace\n    return 0\n"
    )

    _word_prefix = ""
    """The part of the current word up to its last colon. bash replaces only the text after that colon."""

    def get_completion_args(self) -> tuple[list[str], str]:
        """Return the words before the cursor, and the word at the cursor. Words are rejoined, because bash splits
        `s3://box` into `s3`, `:` and `//box`."""
        args, incomplete = super().get_completion_args()
        words: list[str] = []
        for before, word in pairwise(["", *args, incomplete]):
            if words and word and ":" in (before, word):
                words[-1] += word
            else:
                words.append(word)
        self._word_prefix = words[-1] if incomplete == ":" else words[-1].removesuffix(incomplete)
        return words[:-1], words[-1]

    def format_completion(self, item: CompletionItem[str]) -> str:
        """Format one completion as a line for the bash script, with shell metacharacters escaped."""
        return f"{item.type},{_SHELL_METACHARACTER.sub(r'\\\1', item.value.removeprefix(self._word_prefix))}"


@add_completion_class
class _ZshCompletion(ZshComplete):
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
    """Print a shell completion script.

    The script completes commands, options, buckets and keys.

    \b
    bash: trilith completion bash > ~/.local/share/bash-completion/completions/trilith
    zsh:  trilith completion zsh > ~/.zfunc/_trilith    (a folder in $fpath)
    fish: trilith completion fish > ~/.config/fish/completions/trilith.fish
    """
    found = get_completion_class(shell)
    assert found is not None
    root = click.get_current_context().find_root().command
    click.echo(found(root, {}, "trilith", "_TRILITH_COMPLETE").source(), nl=False)
