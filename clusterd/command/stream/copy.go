package stream

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
)

// location is the source or the target of a copy. pod is empty for a local path, or else
// names a pod or an app.
type location struct{ pod, path string }

func (c commands) newCopyCommand() *cobra.Command {
	var container string

	cmd := &cobra.Command{
		Use:   "cp <source> <target>",
		Short: "Copy files to or from a container",
		Long: `Copy a file or a directory from this machine to a container, or from a container
to this machine. Write a path in a container as <app or pod>:<path>. The container
must have the program tar. A local name with a colon needs a slash before it, such as
./a:b.

A copy from a container changes nothing outside its target. It skips devices, FIFOs,
names with control characters, and links that may lead out of the target. If it
skips a regular file, it exits with 1.`,
		Example: `  clusterd cp pod/web-x7k2pa-1:/etc/nginx/nginx.conf .
  clusterd cp ./dump.sql db:/tmp/dump.sql`,
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			source := parseLocation(args[0])
			target := parseLocation(args[1])
			if (source.pod == "") == (target.pod == "") {
				return cli.Usagef("cp needs one local path and one path in a container, written as <app or pod>:<path>")
			}

			if source.path == "" || target.path == "" {
				return cli.Usagef("the source and the target both need a path")
			}

			cp := copier{commands: c, container: container}
			if source.pod != "" {
				return cp.download(cmd.Context(), source, target.path)
			}

			return cp.upload(cmd.Context(), source.path, target)
		},
	}

	cmd.Flags().StringVarP(&container, "container", "c", "",
		"container to copy to or from (default: the main container)")

	return cmd
}

// parseLocation reads <app or pod>:<path>, or a local path.
func parseLocation(arg string) location {
	pod, path, hasColon := strings.Cut(arg, ":")
	name := pod
	if kind, rest, hasSlash := strings.Cut(pod, "/"); hasSlash {
		if !isAppOrPod(kind) {
			return location{path: arg}
		}

		name = rest
	}

	if !hasColon || api.CheckName(name) != nil {
		return location{path: arg}
	}

	return location{pod: pod, path: path}
}

// isAppOrPod reports whether a word names one of these kinds.
func isAppOrPod(word string) bool {
	kind, err := api.Lookup(word)
	if err != nil {
		return false
	}

	return kind.Info().Name == api.Apps.Name || kind.Info().Name == api.Pods.Name
}

// copier copies files to and from one container of a pod.
type copier struct {
	commands
	container string
}

// runTar runs tar in the container. It gets what writeInput writes as standard input; nil
// for none. Its output goes to out.
func (c copier) runTar(
	ctx context.Context, pod string, command []string, writeInput func(io.Writer) error, out io.Writer,
) error {
	cl, err := c.Cluster.NewClient()
	if err != nil {
		return err
	}
	defer cl.Close()

	if pod, err = c.findPod(ctx, pod); err != nil {
		return err
	}

	q := url.Values{"command": command, "stdin": {fmt.Sprint(writeInput != nil)}}
	if c.container != "" {
		q.Set("container", c.container)
	}

	conn, err := c.openStream(ctx, cl, c.Cluster.Namespace(), pod, subresourceExec, q)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	frames := tunnel.NewFrames(conn)
	inputErr := make(chan error, 1)

	go func() {
		var err error
		if writeInput != nil {
			err = writeInput(frames.Writer(tunnel.FrameStdin))
		}

		_ = frames.Write(tunnel.FrameCloseStdin, nil) // receive reports a lost connection
		inputErr <- err
	}()

	err = c.receive(ctx, cl, frames, pod, subresourceExec, out, output.EscapeControls(c.Err))
	if code, ok := errors.AsType[cli.ExitCode](err); ok {
		err = fmt.Errorf("tar in the container failed with exit code %d", code)
		// As in a shell: the program cannot be executed, or was not found.
		if code == 126 || code == 127 {
			err = errors.New("the container has no program tar, which cp needs")
		}
	}

	conn.Close() // ends the writer if tar has not read all its input

	return errors.Join(err, <-inputErr)
}

// upload copies a local file or directory into a container. If the target ends with a
// slash, the copy keeps its name.
func (c copier) upload(ctx context.Context, source string, target location) error {
	if _, err := os.Stat(source); err != nil {
		return err
	}

	dir, name := path.Split(target.path)
	if name == "" || name == "." {
		name = filepath.Base(source)
	}

	writeArchive := func(w io.Writer) error {
		t := tar.NewWriter(w)
		if err := pack(t, source, name); err != nil {
			return err
		}

		return t.Close()
	}

	return c.runTar(ctx, target.pod, api.NewCopyToCommand(path.Join("/", dir)), writeArchive, io.Discard)
}

// pack adds a file or a directory to an archive under this name. It leaves out sockets
// and devices.
func pack(t *tar.Writer, source, name string) error {
	return filepath.WalkDir(source, func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		relative, err := filepath.Rel(source, file)
		if err != nil {
			return err
		}

		info, err := entry.Info()
		if err != nil {
			return err
		}

		return packEntry(t, file, info, path.Join(name, filepath.ToSlash(relative)))
	})
}

// packEntry adds one file, directory or symbolic link to an archive, without its owner.
func packEntry(t *tar.Writer, file string, info fs.FileInfo, name string) (err error) {
	link := ""

	switch {
	case info.Mode().Type() == fs.ModeSymlink:
		link, err = os.Readlink(file)
		if err != nil {
			return err
		}
	case !info.Mode().IsRegular() && !info.IsDir():
		return nil
	}

	header, err := tar.FileInfoHeader(info, link)
	if err != nil {
		return err
	}

	header.Name = name
	header.Uid = 0
	header.Gid = 0
	header.Uname = ""
	header.Gname = ""

	if err := t.WriteHeader(header); err != nil {
		return err
	}

	if !info.Mode().IsRegular() {
		return nil
	}

	content, err := os.Open(file)
	if err != nil {
		return err
	}
	defer content.Close()

	_, err = io.Copy(t, content)

	return err
}

// download copies a file or directory out of a container. If the target is an existing
// directory, the copy goes into it and keeps its name.
func (c copier) download(ctx context.Context, source location, target string) error {
	dir, base := path.Split(path.Clean(path.Join("/", source.path)))
	if base == "" {
		return errors.New("cannot copy the root directory of a container: name a file or directory in it")
	}

	parent, name := filepath.Split(target)
	if info, err := os.Stat(target); err == nil && info.IsDir() {
		parent = target
		name = base
	}

	root, err := os.OpenRoot(cmp.Or(parent, "."))
	if err != nil {
		return err
	}
	defer root.Close()

	r, w := io.Pipe()
	unpacked := make(chan error, 1)

	go func() {
		u := unpacker{archive: tar.NewReader(r), base: base, notes: c.Err}

		err := u.unpack(root, name)
		if err == nil {
			_, err = io.Copy(io.Discard, r) // padding after the archive
		}

		r.CloseWithError(err)
		unpacked <- err
	}()

	err = c.runTar(ctx, source.pod, api.NewCopyFromCommand(dir, base), nil, w)
	w.CloseWithError(err)

	unpackErr := <-unpacked

	return cmp.Or(err, unpackErr)
}
