package api

import "testing"

func newSpecWithSecretFiles(user string) AppSpec {
	return AppSpec{PodTemplate: PodTemplate{Container: Container{
		Image:    "nginx:1",
		Security: &Security{User: user},
		Files:    map[string]File{"/key": {Secret: "tls/key"}},
		Mounts:   map[string]Mount{"/tls": {Secret: "tls"}},
	}}}
}

// listSecretModes returns the modes that a node gives the files of newSpecWithSecretFiles.
func listSecretModes(s AppSpec) [2]string {
	mount := s.Mounts["/tls"]
	return [2]string{s.Files["/key"].EffectiveMode(), File{Secret: mount.Secret, Mode: mount.Mode}.EffectiveMode()}
}

func TestSecretsAreReadableAfterLeavingRoot(t *testing.T) {
	for user, want := range map[string]string{"": "0444", "root": "0444", "0:5": "0444", "999:999": "0400"} {
		if got := listSecretModes(newSpecWithSecretFiles(user).WithDefaults()); got != [2]string{want, want} {
			t.Errorf("with user %q, file and mount have the modes %s, want %s", user, got, want)
		}
	}
}

func TestStoredSecretFilesStayPrivate(t *testing.T) {
	declared := newSpecWithSecretFiles("")

	stored := Clone(declared).WithDefaults()
	stored.Files["/key"] = File{Secret: "tls/key", Mode: "0400"}
	stored.Mounts["/tls"] = Mount{Secret: "tls"}

	effective := Clone(declared).WithDefaults()
	KeepDefaults(&effective, declared, stored, Clone(declared).WithDefaults())

	if got := listSecretModes(effective); got != [2]string{"0400", "0400"} {
		t.Errorf("file and mount have the modes %s, want 0400", got)
	}
}

func TestInitContainerKeepsItsModesWhenAnotherIsAdded(t *testing.T) {
	clone := Init{Name: "clone", Files: map[string]File{"/key": {Secret: "git/key"}}}
	before := AppSpec{Image: "web:1", Init: []Init{clone}}
	declared := AppSpec{Image: "web:1", Init: []Init{{Name: "wait"}, clone}}

	stored := Clone(before).WithDefaults()
	stored.Init[0].Files["/key"] = File{Secret: "git/key", Mode: "0400"}

	effective := Clone(declared).WithDefaults()
	KeepDefaults(&effective, declared, stored, Clone(before).WithDefaults())

	if got := effective.Init[1].Files["/key"].Mode; got != "0400" {
		t.Errorf("got the mode %s, want 0400", got)
	}
}
