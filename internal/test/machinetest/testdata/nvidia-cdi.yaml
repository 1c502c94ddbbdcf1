# The shape of `nvidia-ctk cdi generate --driver-root DIR` for two GPUs. The number of nvidia-uvm is outdated.
---
cdiVersion: 0.5.0
containerEdits:
  deviceNodes:
  - hostPath: DIR/nvidia-uvm
    major: 1
    minor: 3
    path: /dev/nvidia-uvm
    type: c
  - hostPath: DIR/nvidiactl
    path: /dev/nvidiactl
  env:
  - NVIDIA_VISIBLE_DEVICES=void
  hooks:
  - args:
    - nvidia-cdi-hook
    - create-symlinks
    - --link
    - libcuda.so.570.86::/usr/lib/x86_64-linux-gnu/libcuda.so.1
    hookName: createContainer
    path: DIR/nvidia-cdi-hook
  mounts:
  - containerPath: /usr/lib/x86_64-linux-gnu/libcuda.so.570.86
    hostPath: DIR/libcuda.so.570.86
    options:
    - ro
    - nosuid
    - nodev
    - bind
devices:
- containerEdits:
    deviceNodes:
    - hostPath: DIR/nvidia0
      path: /dev/nvidia0
    - hostPath: DIR/renderD128
      path: /dev/dri/renderD128
  name: "0"
- containerEdits:
    deviceNodes:
    - hostPath: DIR/nvidia1
      path: /dev/nvidia1
    - hostPath: DIR/renderD129
      path: /dev/dri/renderD129
  name: "1"
- containerEdits:
    deviceNodes:
    - hostPath: DIR/nvidia0
      path: /dev/nvidia0
    - hostPath: DIR/renderD128
      path: /dev/dri/renderD128
  name: GPU-1b7e4c52-90d3-4f1a-8c26-5e0f7a3d9b10
- containerEdits:
    deviceNodes:
    - hostPath: DIR/nvidia1
      path: /dev/nvidia1
    - hostPath: DIR/renderD129
      path: /dev/dri/renderD129
  name: GPU-6f2a8d17-3c4b-4e95-b7d0-91c8e2f5a431
- containerEdits:
    deviceNodes:
    - hostPath: DIR/nvidia0
      path: /dev/nvidia0
    - hostPath: DIR/renderD128
      path: /dev/dri/renderD128
    - hostPath: DIR/nvidia1
      path: /dev/nvidia1
    - hostPath: DIR/renderD129
      path: /dev/dri/renderD129
  name: all
kind: nvidia.com/gpu
