package backup

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
)

var noon = time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)

func TestPlanTask(t *testing.T) {
	now := noon.Add(2 * time.Minute)
	fail := func(v *api.Volume) { v.Status.Backup.Run.Reason = api.ReasonBackupFailed }
	commitMove := func(v *api.Volume) { v.Status.Move = api.VolumeMove{Step: api.MoveVerifying, ID: "m"} }
	awaitRestore := func(v *api.Volume) {
		v.Effective.From = &api.VolumeFrom{BackupOf: "other"}
		v.Status.Data = api.VolumeData{}
		v.Status.Backup.Check = api.BackupCheck{Generation: 1, EndedAt: noon}
	}
	readBackAt := func(at time.Time, failure string) func(*api.Volume) {
		return func(v *api.Volume) {
			v.Effective.Backup.Schedule = "@yearly"
			v.Status.Backup.ReadBack = api.ReadBack{At: at, Error: failure}
		}
	}
	awaitCopy := func(step api.CopyStep, bootID string) func(*api.Volume) {
		return func(v *api.Volume) {
			awaitRestore(v)
			v.Effective.From.BackupOf = "prod/data"
			v.Status.Attempt = api.CopyAttempt{Name: "a", Generation: 1, Step: step, BootID: bootID}
		}
	}

	for name, tc := range map[string]struct {
		change func(*api.Volume)
		want   task
		due    time.Time
	}{
		"follows the schedule": {func(*api.Volume) {}, taskBackup, noon.Add(time.Hour)},
		"first backup":         {func(v *api.Volume) { v.Status.Backup = api.BackupStatus{} }, taskBackup, now},
		"requested":            {func(v *api.Volume) { v.Status.Intent.Backup = "x" }, taskBackup, now},
		"interrupted":          {func(v *api.Volume) { v.Status.Backup.Run.Step = api.StepUploading }, taskBackup, now},
		"failed":               {fail, taskBackup, noon.Add(time.Second + minBackupDelay)},
		"failed and corrected": {func(v *api.Volume) { fail(v); v.Meta.Generation++ }, taskBackup, now},
		"other change":         {func(v *api.Volume) { v.Meta.Generation++ }, taskBackup, noon.Add(time.Hour)},
		"store was unreachable": {
			func(v *api.Volume) { fail(v); v.Status.Backup.Run.Unreachable = true },
			taskBackup, noon.Add(time.Second + unreachableDelay),
		},
		"new repository": {
			func(v *api.Volume) { v.Effective.Backup.To = "/new"; v.Meta.Generation++ }, taskBackup, now,
		},
		"clock was ahead": {
			func(v *api.Volume) { v.Status.Backup.Run.StartedAt = noon.Add(20 * time.Hour) }, taskBackup, now,
		},
		"no backups":        {func(v *api.Volume) { v.Effective.Backup = nil }, taskNone, now},
		"data is missing":   {func(v *api.Volume) { v.Status.Data.Reason = api.ReasonDataMissing }, taskNone, now},
		"data may be stale": {func(v *api.Volume) { v.Status.Hold.State = api.HoldAmbiguous }, taskNone, now},
		"move copies": {
			func(v *api.Volume) { v.Status.Move.Step = api.MoveCopying }, taskBackup, noon.Add(time.Hour),
		},
		"move is committed": {commitMove, taskNone, now},
		"move has arrived": {
			func(v *api.Volume) { commitMove(v); v.Status.Data.MoveID = "m" }, taskBackup, noon.Add(time.Hour),
		},
		"move stops pods": {func(v *api.Volume) { v.Status.Move.Step = api.MoveStopping }, taskNone, now},
		"restore":         {awaitRestore, taskRestore, now},
		"restore failed": {
			func(v *api.Volume) { awaitRestore(v); v.Status.Backup.Restore = v.Status.Backup.Run },
			taskRestore, noon.Add(time.Second + minRestoreDelay),
		},
		"no data yet":      {func(v *api.Volume) { v.Status.Data.Size = "" }, taskCheck, now},
		"cluster restored": {func(v *api.Volume) { v.Status.Hold.CheckID = "x" }, taskCheck, now},
		"source changed":   {func(v *api.Volume) { awaitRestore(v); v.Meta.Generation++ }, taskCheck, now},
		"check failed": {
			func(v *api.Volume) { awaitRestore(v); v.Status.Backup.Check.Error = "down" },
			taskCheck, noon.Add(minRestoreDelay),
		},
		"accepted empty": {func(v *api.Volume) { awaitRestore(v); v.Status.DataID = "empty" }, taskNone, now},

		"read-back between rare backups": {readBackAt(noon, ""), taskReadBack, noon.Add(restic.ReadBackInterval)},
		"read-back failed":               {readBackAt(noon, "down"), taskReadBack, noon.Add(restic.ReadBackRetryDelay)},
		"restore has met damage":         {readBackAt(time.Time{}, "damaged"), taskReadBack, now},
		"read-back by a wrong clock":     {readBackAt(noon.Add(time.Hour), ""), taskReadBack, now},
		"read-back is part of a due backup": {
			func(v *api.Volume) { readBackAt(noon.AddDate(0, -1, 0), "")(v); v.Status.Intent.Backup = "x" },
			taskBackup, now,
		},
		"read-back waits for the retry of a backup": {
			func(v *api.Volume) { readBackAt(time.Time{}, "")(v); fail(v) },
			taskBackup, noon.Add(time.Second + minBackupDelay),
		},

		"copy is released":         {awaitCopy(api.CopyStepReleased, "boot"), taskRestore, now},
		"copy is being anonymized": {awaitCopy(api.CopyStepAnonymizing, "boot"), taskNone, now},
		"copy before a power cut":  {awaitCopy(api.CopyStepReleased, "earlier"), taskNone, now},
	} {
		t.Run(name, func(t *testing.T) {
			v := &api.Volume{Meta: api.Meta{Namespace: "shop", Name: "data", Generation: 1}}
			v.Effective = api.VolumeSpec{Backup: &api.Backup{To: "/backups"}}.WithDefaults()
			v.Status.Data.Size = "1Gi"
			v.Status.Backup.Repository = "/backups/shop/data"
			v.Status.Backup.Run = api.BackupRun{Generation: 1, StartedAt: noon, EndedAt: noon.Add(time.Second)}
			v.Status.Backup.ReadBack.At = noon
			tc.change(v)

			if got, due := planTask(v, v.Status.Backup, "boot", now); got != tc.want || !due.Equal(tc.due) {
				t.Errorf("got %q at %s, want %q at %s", got, due, tc.want, tc.due)
			}
		})
	}
}

func TestPartsOfARepositoryTakeTurns(t *testing.T) {
	for name, tc := range map[string]struct {
		last api.ReadBack
		used int64
		want string
	}{
		"unknown size":    {api.ReadBack{}, 0, "1/1"},
		"small":           {api.ReadBack{Part: 1, Parts: 1}, readBackBytes, "1/1"},
		"large":           {api.ReadBack{Part: 2, Parts: 3}, 3 * readBackBytes, "3/3"},
		"starts again":    {api.ReadBack{Part: 3, Parts: 3}, 3 * readBackBytes, "1/3"},
		"has shrunk":      {api.ReadBack{Part: 3, Parts: 3}, readBackBytes + 1, "2/2"},
		"huge":            {api.ReadBack{}, 1 << 50, "1/256"},
		"part has failed": {api.ReadBack{Part: 2, Parts: 3, Error: "down"}, 3 * readBackBytes, "2/3"},
		"damage was met":  {api.ReadBack{Part: 1, Parts: 1, Error: "damaged"}, 3 * readBackBytes, "1/1"},
	} {
		if next := chooseReadBack(tc.last, tc.used); fmt.Sprint(next.Part, "/", next.Parts) != tc.want {
			t.Errorf("%s: got %+v, want the part %s", name, next, tc.want)
		}
	}
}

// makeSnapshots returns hourly snapshots from noon on, with the IDs 00000000, 11111111 and so on. Each text is a host
// and tags.
func makeSnapshots(texts ...string) (all []restic.Snapshot) {
	for i, text := range texts {
		words := strings.Fields(text)
		all = append(all, restic.Snapshot{
			ID:   strings.Repeat(fmt.Sprint(i), 64),
			Time: noon.Add(time.Duration(i) * time.Hour),
			Host: words[0],
			Tags: words[1:],
		})
	}

	return all
}

func TestChooseSnapshot(t *testing.T) {
	const several = "it has backups of several volumes"

	for name, tc := range map[string]struct {
		all      []string
		at, want string
	}{
		"latest":                   {[]string{"a", "a"}, "", "11111111"},
		"time":                     {[]string{"a", "a", "a"}, "2027-01-31T13:30:00Z", "11111111"},
		"time before all":          {[]string{"a"}, "2027-01-01T00:00:00Z", "it has no backup for"},
		"empty repository":         {nil, "latest", "it has no backup for"},
		"unknown ID":               {[]string{"a"}, "abcdef12", "it has no backup with"},
		"restored data continues":  {[]string{"a", "b volume=a"}, "latest", "11111111"},
		"an empty volume followed": {[]string{"a", "b volume=b"}, "latest", several},
		"time before that one":     {[]string{"a", "b volume=b"}, "2027-01-31T12:30:00Z", "00000000"},
		"ID chooses":               {[]string{"a", "b volume=b"}, "00000000", "00000000"},
		"own among others":         {[]string{"a", "own", "b volume=own", "c"}, "latest", "22222222"},
		"time before the own":      {[]string{"a", "own"}, "2027-01-31T12:30:00Z", "it has no backup for"},
		"suspect":                  {[]string{"a", "a suspect=true"}, "latest", "its backup 11111111 is suspect"},
		"suspect by ID":            {[]string{"a", "a suspect=true"}, "11111111", "11111111"},
	} {
		t.Run(name, func(t *testing.T) {
			snapshot, err := chooseSnapshot(makeSnapshots(tc.all...), tc.at, "own")

			got := snapshot.ID
			if err != nil {
				got = err.Error()
			}

			if !strings.HasPrefix(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

func TestSuspectsAreTheOwnBackupsSinceTheLastScrub(t *testing.T) {
	all := makeSnapshots("a", "a", "other", "a suspect=true", "a", "a")
	st := api.BackupStatus{ID: "a", ScrubbedAt: all[0].Time, SuspectUntil: all[4].Time}

	if got, want := listUnmarkedSuspects(all, st), []string{all[1].ID, all[4].ID}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSnapshotsKeepTheirOrderWhateverTheClockSays(t *testing.T) {
	earlier := makeSnapshots("a", "b volume=a", "unrelated")
	newest := earlier[1].Time

	for name, tc := range map[string]struct {
		now, want time.Time
		prunes    bool
	}{
		"right":        {newest.Add(time.Minute), newest.Add(time.Minute), true},
		"a bit behind": {newest.Add(-time.Minute), newest.Add(time.Second), true},
		"a year":       {newest.AddDate(-1, 0, 0), newest.Add(time.Second), false},
	} {
		got := chooseTime(earlier, "a", tc.now)
		if err := checkClock(got, tc.now); !got.Equal(tc.want) || (err == nil) != tc.prunes {
			t.Errorf("%s: got %s and %v, want %s and retention: %t", name, got, err, tc.want, tc.prunes)
		}
	}
}

func TestLatestIsNotOlderThanTheNewestKnownBackup(t *testing.T) {
	all := makeSnapshots("a", "a", "a")
	kept := listKept(all[:2], "a")

	for name, tc := range map[string]struct {
		chosen    int
		at        string
		isRefused bool
	}{
		"older":       {0, "", true},
		"older by ID": {0, "00000000", false},
		"known":       {1, api.AtLatest, false},
		"newer":       {2, api.AtLatest, false},
	} {
		if err := checkNewest(all[tc.chosen], tc.at, kept); (err != nil) != tc.isRefused {
			t.Errorf("%s: got %v, want a refusal: %t", name, err, tc.isRefused)
		}
	}
}

func TestSuggestedSizeIsLargerThanTheOneThatFailed(t *testing.T) {
	for name, tc := range map[string]struct {
		original, files int64
		want            string
	}{
		"larger original": {1 << 30, 200 << 20, "1024Mi"},
		"sparse files":    {100 << 20, 500 << 20, "616Mi"},
		"nothing known":   {0, 0, "136Mi"},
	} {
		if got := suggestSize(100<<20, tc.original, tc.files); got != tc.want {
			t.Errorf("%s: got %s, want %s", name, got, tc.want)
		}
	}
}

func TestBackupsAreKeptWhileInDoubt(t *testing.T) {
	for name, tc := range map[string]struct {
		status api.VolumeStatus
		want   bool
	}{
		"no doubt":     {api.VolumeStatus{}, true},
		"restore test": {api.VolumeStatus{RestoreTest: api.RestoreTestStatus{Running: "test"}}, false},
		"mismatch":     {api.VolumeStatus{Move: api.VolumeMove{Step: api.MoveMismatch}}, false},
	} {
		if got := canPrune(&api.Volume{Status: tc.status}); got != tc.want {
			t.Errorf("%s: got %t, want %t", name, got, tc.want)
		}
	}
}

func TestFindNewer(t *testing.T) {
	for name, tc := range map[string]struct {
		all             []string
		size            api.Memory
		known, at, want string
	}{
		"first volume":               {},
		"cluster installed again":    {all: []string{"a", "a"}, want: "11111111"},
		"from names the newest":      {all: []string{"a", "a"}, at: "latest"},
		"from names an older one":    {all: []string{"a", "a"}, at: "00000000", want: "11111111"},
		"data has the newest":        {all: []string{"a", "own"}, size: "1Gi"},
		"data was replaced since":    {all: []string{"own", "b volume=own"}, size: "1Gi", want: "11111111"},
		"user has chosen older data": {all: []string{"a", "a"}, size: "1Gi", known: "11111111"},
	} {
		v := &api.Volume{Meta: api.Meta{UID: "own"}}
		v.Effective.From = &api.VolumeFrom{At: tc.at}
		v.Status.Data.Size = tc.size
		v.Status.Backup.Kept = []api.BackupInfo{{ID: tc.known}}

		if got := findNewer(makeSnapshots(tc.all...), v, tc.at != "").ID; got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestRestoredClusterDoesNotIgnoreTheSuccessorOfAVolume(t *testing.T) {
	all := makeSnapshots("own", "successor")

	for at, isRefused := range map[string]bool{"latest": true, "00000000": false} {
		if err := checkNotReplaced(all[0], at, all); (err != nil) != isRefused {
			t.Errorf("%s: got %v, want a refusal: %t", at, err, isRefused)
		}
	}
}

func TestVeryLateBackupWaitsForTheClock(t *testing.T) {
	const day = 24 * time.Hour

	for name, c := range map[string]struct {
		late, undisturbed time.Duration
		waits             bool
	}{
		"missed in a reboot":            {time.Hour, time.Second, false},
		"hardware clock has local time": {2 * time.Hour, 20 * time.Second, true},
		"clock has just jumped":         {365 * day, 20 * time.Second, true},
		"machine was off for a month":   {30 * day, 10 * time.Minute, false},
	} {
		if at := awaitClock(noon.Add(-c.late), noon, c.undisturbed); at.After(noon) != c.waits {
			t.Errorf("%s: the backup begins after %s, want a wait: %t", name, at.Sub(noon), c.waits)
		}
	}
}
