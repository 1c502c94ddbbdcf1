package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
)

// The users and groups that the packages' scripts would create.
const (
	passwd = `root:x:0:0:root:/root:/bin/bash
www-data:x:33:33:www-data:/var/www:/usr/sbin/nologin
postgres:x:102:102:postgres:/var/lib/postgresql:/bin/bash
nobody:x:65534:65534:nobody:/nonexistent:/usr/sbin/nologin
`
	group = `root:x:0:
adm:x:4:
www-data:x:33:
postgres:x:102:
nogroup:x:65534:
`
)

// completeRoot completes a root file system of extracted packages.
func completeRoot(root string) error {
	for _, d := range []string{"dev", "etc", "proc", "root", "run", "sys", "tmp"} {
		if err := os.MkdirAll(filepath.Join(root, d), 0o755); err != nil {
			return err
		}
	}

	if err := os.Chmod(filepath.Join(root, "tmp"), 0o1777); err != nil {
		return err
	}

	for _, d := range []string{"doc", "man", "locale", "lintian", "info", "bug", "bash-completion", "menu"} {
		if err := os.RemoveAll(filepath.Join(root, "usr/share", d)); err != nil {
			return err
		}
	}

	for path, content := range map[string]string{
		"etc/passwd":        passwd,
		"etc/group":         group,
		"etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
	} {
		if err := os.WriteFile(filepath.Join(root, path), []byte(content), 0o644); err != nil {
			return err
		}
	}

	return linkBusybox(root)
}

// linkBusybox adds links to busybox for the usual tools that no package contains.
func linkBusybox(root string) error {
	busybox := filepath.Join(root, "usr/bin/busybox")

	applets, err := run("", busybox, "--list")
	if err != nil {
		return err
	}

	for _, name := range strings.Fields(applets) {
		if exists(filepath.Join(root, "usr/bin", name)) || exists(filepath.Join(root, "usr/sbin", name)) {
			continue
		}

		err := os.Symlink("busybox", filepath.Join(root, "usr/bin", name))
		if err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}

	return nil
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
