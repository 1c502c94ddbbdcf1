// Package cri implements the container runtime with any runtime that serves the Container Runtime Interface of
// Kubernetes, such as CRI-O or containerd. The runtime only builds containers. The rest goes through the kernel:
//
//   - The command of each container is the launcher (package launch). It connects to a socket of the agent, which
//     so learns its process. The agent checks it, and applies what CRI cannot express.
//   - The agent hands the launcher to a keeper (package keeper). Only then does it become the program.
//   - The agent's own store has the images. The runtime pulls them from a registry on loopback.
//   - The agent creates the network of a pod, and a CNI plugin (package cni) gives it to the sandbox.
//
// Invariants:
//   - No program starts without a keeper, and the agent kills a container whose keeper has died.
//   - Nothing waits for the agent in vain: without it a launcher ends, and so does a keeper that has no launcher.
//   - The record of a container is written first and removed last, so the remains of any call can be found.
//   - A container exists if it has a record, and a container in the runtime or a state. Only a container that was
//     started has a state.
//   - Variables and arguments go only to the runtime. They may be secret, so no file of this package has them.
//   - Changes to the containers of a pod are serialized.
package cri
