name: Feature
description: You cannot do something with clusterd, or it takes too many steps.
labels: [enhancement]
body:
  - type: textarea
    id: goal
    attributes:
      label: What do you want to do, and what is in the way?
    validations:
      required: true
  - type: textarea
    id: today
    attributes:
      label: How do you do it today?
      description: With clusterd, or with Kubernetes, Nomad or Compose.
  - type: textarea
    id: proposal
    attributes:
      label: Which HCL or command would you like to write?
