// Package cni is the CNI plugin that gives a sandbox of a CRI runtime the network of its pod.
//
// The agent has already set up the pod's network namespace, so the plugin creates nothing. The runtime has pinned an
// empty namespace with a bind mount, and the plugin mounts the pod's namespace there instead. When the runtime unmounts
// that path, nothing of the plugin's work is left.
package cni

import (
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"path/filepath"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/message"
)

// Plugin is the name under which the runtime calls the plugin.
const Plugin = "clusterd"

// specVersion is the newest version of CNI that all runtimes know.
const specVersion = "0.4.0"

// Pod is the network of a pod. The agent writes it to a file with the pod's UID as its name.
type Pod struct {
	Net string     `json:"net"` // path of the namespace; empty: the sandbox keeps its own, without links
	IP  netip.Addr `json:"ip"`  // runtimes insist on one, and only show it
}

// NewList returns the network configuration list for a runtime. podsDir has the files of the pods.
func NewList(podsDir string) string {
	const list = `{"cniVersion": %q, "name": %q, "plugins": [{"type": %[2]q, "pods": %q}]}` + "\n"

	return fmt.Sprintf(list, specVersion, Plugin, podsDir)
}

// Call is one call of the plugin by a runtime.
type Call struct {
	Getenv func(name string) string
	Stdin  io.Reader
	// Replace mounts the namespace at the first path instead of the one at the second.
	Replace func(source, target string) error
}

type config struct {
	Version string `json:"cniVersion"`
	Type    string `json:"type"`
	PodsDir string `json:"pods"`
}

type object = map[string]any

// Run answers the call, and returns the exit code of the plugin.
func (c Call) Run(stdout io.Writer) (code int) {
	// The CNI specification reserves the codes below 100.
	const firstOwnError = 100

	result, err := c.answer()
	if err != nil {
		result = object{"cniVersion": specVersion, "code": firstOwnError, "msg": err.Error()}
		code = 1
	}

	if result != nil && json.NewEncoder(stdout).Encode(result) != nil {
		return 1
	}

	return code
}

func (c Call) answer() (object, error) {
	switch c.Getenv("CNI_COMMAND") {
	case "VERSION":
		return object{"cniVersion": specVersion, "supportedVersions": []string{"0.3.1", specVersion}}, nil
	case "ADD":
		return c.add()
	default:
		return nil, nil // there is nothing to check or to delete
	}
}

func (c Call) add() (object, error) {
	var conf config
	if err := json.NewDecoder(c.Stdin).Decode(&conf); err != nil {
		return nil, fmt.Errorf("read the network configuration: %w", err)
	}

	// This program is also installed as the plugin "loopback", which containerd calls beside those of the list.
	if conf.Type != Plugin {
		return object{"cniVersion": conf.Version}, nil // the pod's loopback link is up already
	}

	pod, err := readPod(conf.PodsDir, c.Getenv("CNI_ARGS"))
	if err != nil {
		return nil, err
	}

	target := c.Getenv("CNI_NETNS")

	// The namespace of a process is no mount that could be replaced.
	if strings.HasPrefix(target, "/proc/") {
		return nil, fmt.Errorf("the runtime has not pinned the network namespace %s: "+
			"for Docker, use --runtime docker instead of cri-dockerd", target)
	}

	if pod.Net != "" {
		if err := c.Replace(pod.Net, target); err != nil {
			return nil, fmt.Errorf("mount the network namespace %s at %s: %w", pod.Net, target, err)
		}
	}

	family := "4"
	if pod.IP.Is6() {
		family = "6"
	}

	return object{
		"cniVersion": conf.Version,
		"interfaces": []object{{"name": c.Getenv("CNI_IFNAME"), "sandbox": target}},
		"ips": []object{
			{"version": family, "interface": 0, "address": netip.PrefixFrom(pod.IP, pod.IP.BitLen())},
		},
	}, nil
}

// readPod returns the pod that the value of CNI_ARGS names.
func readPod(dir, args string) (pod Pod, err error) {
	uid := ""

	for pair := range strings.SplitSeq(args, ";") {
		if value, ok := strings.CutPrefix(pair, "K8S_POD_UID="); ok {
			uid = value
		}
	}

	// The UID becomes a file name, so it must not be empty or a path.
	if uid != filepath.Base(uid) {
		return Pod{}, fmt.Errorf("K8S_POD_UID must be the UID of a pod of clusterd, got %q", uid)
	}

	if err := message.Read(filepath.Join(dir, uid), &pod); err != nil {
		return Pod{}, fmt.Errorf("%s is not a pod of the node with this run directory: %w", uid, err)
	}

	return pod, nil
}
