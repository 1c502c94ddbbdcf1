package snapshots

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestValuesOfSecretFile(t *testing.T) {
	cases := map[string]struct{ value, want, wantLiteral string }{
		"unquoted":                {`a$b\\c"d`, `a$b\\c"d`, `a$b\\c"d`},
		"unquoted with a #":       {`a#b # c`, `a#b # c`, `a#b # c`},
		"begins with an escape":   {`\"'a'`, `\"'a'`, `\"'a'`},
		"double quotes":           {`" a $HOME #b "`, ` a $HOME #b `, ` a $HOME #b `},
		"single quotes":           {`'a\\b=c'`, `a\\b=c`, `a\\b=c`},
		"comment":                 {`"x" # in the safe`, `x`, `"x" # in the safe`},
		"# after an inner quote":  {`"ab"#x9"`, `ab"#x9`, `ab"#x9`},
		"comment after a tab":     {"'x'\t#safe", `x`, "'x'\t#safe"},
		"comment ends in a quote": {`"x" # see "safe"`, `x`, `x" # see "safe`},
		"space before the quote":  {` "x"`, `x`, ` "x"`},
		"escapes":                 {`"a\"b\\c\$d\n"`, `a"b\c$d\n`, `a\"b\\c\$d\n`},
		"apostrophe":              {`'it'\''s'"'"`, `it's'`, `'it'\''s'"'"`},
		"inner quote":             {`"a"b"`, `a"b`, `a"b`},
		"one quote":               {`"abc`, `"abc`, `"abc`},
		"text after the quote":    {`"a"b`, `"a"b`, `"a"b`},
		"Windows-1252":            {"'s\xfc\xdf' # \xe4", "s\xfc\xdf", "'s\xfc\xdf' # \xe4"},
	}

	for name, test := range cases {
		file, err := parseSecretFile("RESTIC_PASSWORD=" + test.value)
		check(t, err)

		if got := file.values[restic.PasswordKey]; got != test.want || file.literalPassword != test.wantLiteral {
			t.Errorf("%s: got %q and %q, want %q and %q", name, got, file.literalPassword, test.want, test.wantLiteral)
		}
	}
}

func TestSecretFileOfWindows(t *testing.T) {
	const content = "\uFEFF# comment\r\nexport\tRESTIC_PASSWORD='a b' # safe\r\n\r\n  AWS_ACCESS_KEY_ID=\"id\" # CI\r\n"

	path := filepath.Join(t.TempDir(), "snapshot.env")
	check(t, os.WriteFile(path, []byte(content), 0o600))

	repository, err := OpenRepository("/backups", path)
	check(t, err)

	want := map[string]string{"RESTIC_PASSWORD": "a b", "AWS_ACCESS_KEY_ID": "id"}
	if diff := cmp.Diff(want, repository.Secret); diff != "" {
		t.Errorf("the secret differs (-want +got):\n%s", diff)
	}
}

func TestErrorsOfSecretFileQuoteNothing(t *testing.T) {
	for _, content := range []string{
		"hunter2", "RESTIC_PASSWORD_COMMAND=hunter2", "AWS_ACCESS_KEY_ID=hunter2", "RESTIC_PASSWORD = hunter2",
	} {
		if _, err := parseSecretFile(content); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: got %v, want an error without the value", content, err)
		}
	}
}

func TestRepositoryWithLiteralPasswordOpens(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))
	testkit.SkipIfRacing(t, "restic does the work")

	cfg, _ := newConfig(t, "shop")

	upload := func(value string) error {
		check(t, os.RemoveAll(cfg.Dir))
		check(t, os.WriteFile(cfg.SecretFile, []byte("RESTIC_PASSWORD="+value), 0o600))

		saver := NewSaver(cfg)
		saver.readDisk = testkit.ReadEmptyDisk
		check(t, saver.saveIfDue(t.Context()))

		return saver.uploadIfDue(t.Context())
	}
	restore := func(value string) error {
		check(t, os.WriteFile(cfg.SecretFile, []byte("RESTIC_PASSWORD="+value), 0o600))

		repository, err := OpenRepository(cfg.To, cfg.SecretFile)
		check(t, err)

		all, err := List(t.Context(), repository)
		if err != nil {
			return err
		}

		return repository.Restore(t.Context(), all[len(all)-1].ID, t.TempDir(), nil)
	}

	// In single quotes, a value is what earlier versions have read without them.
	cfg.To = filepath.Join(t.TempDir(), "earlier")
	check(t, upload(`'"x" # in the safe'`))
	check(t, restore(`"x" # in the safe`))

	if err := restore(`"x" # edited`); !errors.Is(err, restic.ErrWrongPassword) {
		t.Errorf("after only reading: got %v, want %v", err, restic.ErrWrongPassword)
	}

	check(t, upload(`"x" # in the safe`))
	check(t, restore(`x`))
	check(t, restore(`'"x" # in the safe'`))

	cfg.To = filepath.Join(t.TempDir(), "new")
	check(t, upload(`" x" # in the safe`))
	check(t, restore(`' x'`))

	cfg.To = filepath.Join(t.TempDir(), "empty")
	if err := upload(`"" # to do`); !errors.Is(err, errNoPassword) {
		t.Errorf("with an empty password: got %v, want %v", err, errNoPassword)
	}

	check(t, upload(`'"" # to do'`))
	check(t, restore(`"" # to do`))
}
