name: Bug
description: clusterd does something other than its documentation says.
labels: [bug]
body:
  - type: textarea
    id: what
    attributes:
      label: What happened, and what did you expect?
      description: Include the whole error, and the output of `clusterd why` for the object.
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: How can we repeat it?
      description: The smallest configuration and the commands, at best for a cluster from `clusterd dev up`. Remove tokens and secrets.
    validations:
      required: true
  - type: textarea
    id: versions
    attributes:
      label: Versions
      description: The output of `clusterd version`, `clusterd get nodes -o wide` and `terraform version`, and the distribution of the nodes.
      render: text
    validations:
      required: true
