package cdifiles

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// formatSpec returns a CDI file. Each entry has a name and its files below /dev. DIR stands for the node's /dev.
func formatSpec(kind string, entries ...string) string {
	text := "cdiVersion: 0.6.0\nkind: " + kind + "\ndevices:\n"

	for _, entry := range entries {
		words := strings.Fields(entry)
		text += fmt.Sprintf("- name: %q\n  containerEdits:\n    deviceNodes:\n", words[0])

		for _, file := range words[1:] {
			text += fmt.Sprintf("    - {path: /dev/%s, hostPath: DIR/%s}\n", file, filepath.Base(file))
		}
	}

	return text
}

func writeSpecs(t testing.TB, dir string, specs ...string) {
	files := map[string]string{}
	for name := range strings.FieldsSeq("nvidia0 nvidia1 nvidiactl card0 card1 kfd cap1 cap2") {
		files[name] = ""
	}

	for i, spec := range specs {
		files[fmt.Sprint(i, ".yaml")] = strings.ReplaceAll(spec, "DIR", dir)
	}

	for name, content := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

const gpu = "nvidia.com/gpu"

var twoGPUs = formatSpec(gpu, "0 nvidia0 card0", "1 nvidia1 card1", "GPU-a nvidia0 card0", "GPU-b nvidia1 card1",
	"all nvidia0 card0 nvidia1 card1")

var listCases = map[string]struct {
	specs         []string
	want, failure string
}{
	"no file":             {},
	"three names for one": {specs: []string{twoGPUs}, want: "GPU-a GPU-b"},
	"one GPU":             {specs: []string{formatSpec(gpu, "0 nvidia0", "all nvidia0")}, want: "0"},
	"control file":        {specs: []string{formatSpec(gpu, "0 card0 nvidiactl", "1 card1 nvidiactl")}, want: "0 1"},
	"unknown common file": {specs: []string{formatSpec(gpu, "0 nvidia0 card0", "1 nvidia0 card1")}, want: "0"},
	"group":               {specs: []string{formatSpec(gpu, "0 card0", "1 card1", "pair card0 card1")}, want: "0 1"},
	"second kind":         {specs: []string{formatSpec(gpu+".coherent", "0 nvidia0"), twoGPUs}, want: "GPU-a GPU-b"},
	"half-written file":   {specs: []string{twoGPUs, "kind: ["}, want: "GPU-a GPU-b", failure: "1.yaml"},
	"file exists twice":   {specs: []string{twoGPUs, twoGPUs}, failure: "0.yaml has the same devices"},
	"vanished":            {specs: []string{formatSpec(gpu, "0 nvidia0", "7 nvidia7")}, want: "0", failure: "nvidia7"},
	"only a control file": {specs: []string{formatSpec("amd.com/gpu", "0 kfd")}, failure: "no device file of its own"},
	"upgraded driver": {
		specs:   []string{twoGPUs + "containerEdits: {mounts: [{hostPath: DIR/libcuda.so.535, containerPath: /a}]}"},
		failure: "libcuda.so.535, which does not exist",
	},
	"MIG": {
		specs: []string{twoGPUs, formatSpec(gpu, "0:0 nvidia0 nvidia-caps/cap1", "0:1 nvidia0 nvidia-caps/cap2",
			"MIG-x nvidia0 nvidia-caps/cap1", "MIG-y nvidia0 nvidia-caps/cap2")},
		want: "MIG-x MIG-y GPU-b",
	},
}

func TestEachDeviceCountsOnce(t *testing.T) {
	for name, c := range listCases {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			writeSpecs(t, dir, c.specs...)

			found, err := Dirs{filepath.Join(dir, "absent"), dir}.List()
			if (err == nil) != (c.failure == "") || !strings.Contains(fmt.Sprint(err), c.failure) {
				t.Errorf("error = %v, want %q", err, c.failure)
			}

			var names []string
			for _, d := range found {
				names = append(names, strings.TrimPrefix(d.Name, gpu+"="))
			}

			if got := strings.Join(names, " "); got != c.want {
				t.Errorf("devices = %q, want %q", got, c.want)
			}
		})
	}
}

func FuzzList(f *testing.F) {
	for _, c := range listCases {
		for _, spec := range c.specs {
			f.Add(spec)
		}
	}

	for _, list := range []string{"deviceNodes", "mounts", "hooks", "netDevices"} {
		f.Add(twoGPUs + "containerEdits: {" + list + ": [null]}")
	}

	f.Add(formatSpec("a/b", "0 card0"))

	dir := f.TempDir()

	f.Fuzz(func(t *testing.T, spec string) {
		writeSpecs(t, dir, spec)

		found, _ := Dirs{dir}.List() // most inputs are invalid
		for i, d := range found {
			if len(d.Files) == 0 || slices.ContainsFunc(found[:i], d.Overlaps) {
				t.Errorf("%s has no files of its own: %v", d.Name, found)
			}
		}
	})
}
