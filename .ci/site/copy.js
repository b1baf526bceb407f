// In a code block with shell prompts, the copy button copies only the commands, without the prompts and the output.
for (const code of document.querySelectorAll("pre > code")) {
  const commands = code.textContent.match(/(?<=^\$ )(?:.*<<-?'?(\w+)[^]*?^\1$|(?:.*[\\|]\n)*.*)/gm);
  if (commands) code.dataset.copy = commands.join("\n");
}
