name: Bug report
description: Report something that does not work as documented
labels: [bug]
body:
  - type: markdown
    attributes:
      value: To report a vulnerability, follow SECURITY.md instead. Never paste a private key, a passphrase or a token.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Include the commands that you ran and their output.
    validations:
      required: true
  - type: textarea
    id: versions
    attributes:
      label: Versions
      description: The output of `--version` for each program involved, and the Debian release.
    validations:
      required: true
  - type: textarea
    id: diagnosis
    attributes:
      label: Diagnosis
      description: If a node is involved, the output of `luciactl why NODE`, and of `lucia-node-agent why` on that node.
      render: text
