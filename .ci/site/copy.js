// In a block with prompts, the copy button takes only the commands, without the prompts and the output.
for (const code of document.querySelectorAll("pre > code")) {
  const commands = code.textContent.match(/(?<=^\$ )(?:.*<<-?'?(\w+)[^]*?^\1$|(?:.*[\\|]\n)*.*)/gm);
  if (commands) code.dataset.copy = commands.join("\n");
}
