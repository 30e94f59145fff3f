# A mock of the output of `nvidia-ctk cdi generate`, which needs a GPU. The host's /dev/null stands in for each device.
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
  - name: all
    containerEdits:
      deviceNodes:
        - {path: /dev/nvidia0, hostPath: /dev/null}
containerEdits:
  deviceNodes:
    - {path: /dev/nvidiactl, hostPath: /dev/null}
  mounts:
    - hostPath: /usr/lib/x86_64-linux-gnu/libnvidia-ml.so.550.163.01
      containerPath: /usr/lib/x86_64-linux-gnu/libnvidia-ml.so.550.163.01
      options: [ro, nosuid, nodev, rbind]
