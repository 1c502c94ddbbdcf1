package stream

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// unpackCases describe archives of the directory "s" as writeArchive reads them. Each is copied to a
// new target, or with isUsed to the one of newWorkspace.
var unpackCases = map[string]struct {
	entries string
	isUsed  bool
	want    string // new names in the target
	skipped int
	err     string
}{
	"links inside":      {entries: "d s|f s/d/f|l s/d/e/l ../f|l s/m ./d/e/|l s/n none", want: "d d/e d/e/l d/f m n"},
	"links outside":     {entries: "d s|l s/a /|l s/d/b ../../secret|l s/c ./..", want: "d", skipped: 3},
	"link as a parent":  {entries: "d s|l s/d/up ../..|f s/d/up/secret", want: "d d/up d/up/secret", skipped: 1},
	"chain":             {entries: "d s|l s/a d/top/../secret|l s/d/top ..", want: "d d/top", skipped: 1},
	"link in a link":    {entries: "d s|l s/a .|l s/a/b ../secret", want: "a", err: "another type"},
	"loop":              {entries: "d s|l s/a a", skipped: 1},
	"hard link":         {entries: "d s|f s/a|h s/b s/a|h s/a s/a", want: "a b"},
	"hard link outside": {entries: "d s|h s/a secret|h s/b s/../secret|h s/c /etc/hosts", skipped: 3},
	"special files":     {entries: "d s|c s/null|b s/disk|p s/fifo", skipped: 3},
	"escapes in names":  {entries: "d s|f s/\x1b[2J|d s/a\u009b|l s/l \x1b]0;a\a", skipped: 3, err: "lacks 1 of"},
	"another name":      {entries: "f other", err: "unexpected"},
	"longer name":       {entries: "d s|f secret", err: "unexpected"},
	"path upwards":      {entries: "d s|f s/../secret", err: "unexpected"},
	"absolute path":     {entries: "d s|f /s/a", err: "unexpected"},
	"top is a link":     {entries: "l s .|f s/secret", err: "copy that path"},
	"top is replaced":   {entries: "d s|l s .", err: "unexpected"},
	"top is a file":     {entries: "f s|f s/a", err: "unexpected"},
	"top is a device":   {entries: "c s", err: "neither"},
	"empty":             {err: "empty"},

	"over existing links":       {entries: "d s|f s/soft|f s/hard", isUsed: true},
	"through an existing link":  {entries: "d s|f s/out/secret", isUsed: true, err: "another type"},
	"chain to an existing link": {entries: "d s|l s/a b/out/secret|l s/b .", isUsed: true, want: "b", skipped: 1},
	"hard link to existing link": {
		entries: "d s|h s/d/a s/soft|h s/b s/out/secret",
		isUsed:  true,
		want:    "d",
		skipped: 2,
	},
}

// writeArchive returns an archive with entries such as "d dir|f dir/file|l dir/link file". All have
// the setuid bit. It leaves out entries that tar cannot encode.
func writeArchive(entries string) io.Reader {
	types := map[string]byte{
		"f": tar.TypeReg, "d": tar.TypeDir, "l": tar.TypeSymlink, "h": tar.TypeLink,
		"c": tar.TypeChar, "b": tar.TypeBlock, "p": tar.TypeFifo,
	}

	var b bytes.Buffer

	w := tar.NewWriter(&b)
	defer w.Close()

	for entry := range strings.SplitSeq(entries, "|") {
		kind, rest, _ := strings.Cut(entry, " ")
		name, link, _ := strings.Cut(rest, " ")

		h := &tar.Header{Typeflag: types[kind], Name: name, Linkname: link, Mode: 0o7755}
		if h.Typeflag == tar.TypeReg {
			h.Size = 1
		}

		if h.Typeflag != 0 && w.WriteHeader(h) == nil {
			_, _ = w.Write([]byte("x")[:h.Size])
		}
	}

	return &b
}

// newWorkspace returns a directory with the file "secret". With isUsed, it has a target "copy" with
// links that lead out of it.
func newWorkspace(t *testing.T, isUsed bool) *os.Root {
	t.Helper()

	dir, err := filepath.EvalSymlinks(t.TempDir())
	mustSucceed(t, err)

	root, err := os.OpenRoot(dir)
	mustSucceed(t, err)
	t.Cleanup(func() { root.Close() })

	mustSucceed(t, root.WriteFile("secret", []byte("mine"), 0o600))

	if isUsed {
		mustSucceed(t, root.Mkdir("copy", 0o755))
		mustSucceed(t, root.Symlink("..", "copy/out"))
		mustSucceed(t, root.Symlink("../secret", "copy/soft"))
		mustSucceed(t, root.Link("secret", "copy/hard"))
	}

	return root
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

// localFile is the state of a file, directory or link.
type localFile struct {
	mode    fs.FileMode
	content string // of a link: where it leads
}

// listFiles returns the files of a workspace by name, apart from the target and within it.
func listFiles(t *testing.T, root *os.Root) (outside, inside map[string]localFile) {
	t.Helper()

	outside = map[string]localFile{}
	inside = map[string]localFile{}

	mustSucceed(t, fs.WalkDir(root.FS(), ".", func(name string, _ fs.DirEntry, err error) error {
		mustSucceed(t, err)

		info, err := root.Lstat(name)
		mustSucceed(t, err)

		file := localFile{mode: info.Mode()}
		if info.Mode().IsRegular() {
			content, _ := root.ReadFile(name)
			file.content = string(content)
		} else {
			file.content, _ = root.Readlink(name)
		}

		if name == "copy" || strings.HasPrefix(name, "copy/") {
			inside[name] = file
		} else {
			outside[name] = file
		}

		return nil
	}))

	return outside, inside
}

// leadsOutside follows a link like the kernel, and reports whether a step leaves the target. It treats a
// missing name as a directory, which a later copy could create.
func leadsOutside(files map[string]localFile, link string) bool {
	at := []string{"copy"}
	steps := strings.Split(link, "/")[1:]

	for followed := 0; len(steps) > 0 && followed < 40; {
		step := steps[0]
		steps = steps[1:]
		file := files[strings.Join(at, "/")+"/"+step]

		switch {
		case step == "" || step == ".":
		case step == ".." && len(at) == 1, file.mode.Type() == fs.ModeSymlink && filepath.IsAbs(file.content):
			return true
		case step == "..":
			at = at[:len(at)-1]
		case file.mode.Type() == fs.ModeSymlink:
			steps = append(strings.Split(file.content, "/"), steps...)
			followed++
		default:
			at = append(at, step)
		}
	}

	return false
}

// unpackAndCheck copies an archive to the target of a workspace, and checks the invariants of
// unpacker. It returns the new names in the target, and the warnings.
func unpackAndCheck(t *testing.T, root *os.Root, entries string) (added []string, notes string, err error) {
	t.Helper()

	outsideBefore, before := listFiles(t, root)

	var out strings.Builder

	u := unpacker{archive: tar.NewReader(writeArchive(entries)), base: "s", notes: &out}
	err = u.unpack(root, "copy")

	outside, after := listFiles(t, root)
	if !maps.Equal(outside, outsideBefore) {
		t.Errorf("the files beside the target changed from %v to %v", outsideBefore, outside)
	}

	for name, file := range after {
		if file.mode&^(fs.ModePerm|fs.ModeDir|fs.ModeSymlink) != 0 {
			t.Errorf("%q has the mode %v", name, file.mode)
		}

		if file != before[name] && leadsOutside(after, name) {
			t.Errorf("the link %q to %q leads out of the target", name, file.content)
		}

		if _, existed := before[name]; !existed && name != "copy" {
			added = append(added, strings.TrimPrefix(name, "copy/"))
		}
	}

	slices.Sort(added)

	return added, out.String(), err
}

func TestUnpackStaysInTarget(t *testing.T) {
	for name, c := range unpackCases {
		t.Run(name, func(t *testing.T) {
			added, notes, err := unpackAndCheck(t, newWorkspace(t, c.isUsed), c.entries)
			if got := strings.Join(added, " "); got != c.want {
				t.Errorf("new files: got %q, want %q", got, c.want)
			}

			if strings.Count(notes, "\n") != c.skipped || strings.ContainsAny(notes, "\x1b\u009b") {
				t.Errorf("got the warnings %q, want %d without escapes", notes, c.skipped)
			}

			if (err == nil) != (c.err == "") || !strings.Contains(fmt.Sprint(err), c.err) {
				t.Errorf("got the error %v, want %q", err, c.err)
			}
		})
	}
}

func TestUnpackCopiesNamesThatAreNotUTF8(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("other file systems take only Unicode")
	}

	root := newWorkspace(t, false)
	u := unpacker{archive: tar.NewReader(writeArchive("d s|f s/M\xfcller/\x80.pdf")), base: "s", notes: io.Discard}
	mustSucceed(t, u.unpack(root, "copy"))

	_, err := root.Stat("copy/M\xfcller/\x80.pdf")
	mustSucceed(t, err)
}

func TestUnpackRefusesTargetThatIsLink(t *testing.T) {
	for to, entries := range map[string]string{"secret": "f s", ".": "d s|f s/secret"} {
		root := newWorkspace(t, false)
		mustSucceed(t, root.Symlink(to, "copy"))

		if _, _, err := unpackAndCheck(t, root, entries); err == nil {
			t.Errorf("the copy to a link to %q succeeded, want an error", to)
		}
	}
}

// FuzzUnpack checks the invariants of unpacker. Without the links of a used target, they also hold
// for all links after a second copy.
func FuzzUnpack(f *testing.F) {
	for _, c := range unpackCases {
		f.Add(c.entries, "d s|l s/d/e/x ../..|l s/none d", c.isUsed)
	}

	f.Fuzz(func(t *testing.T, first, second string, isUsed bool) {
		if len(first)+len(second) > 1000 {
			t.Skip("deep directories make each run slow")
		}

		root := newWorkspace(t, isUsed)
		_, _, _ = unpackAndCheck(t, root, first)
		_, _, _ = unpackAndCheck(t, root, second)

		_, files := listFiles(t, root)
		for name, file := range files {
			if !isUsed && leadsOutside(files, name) {
				t.Errorf("after the second copy, the link %q to %q leads out of the target", name, file.content)
			}
		}
	})
}
