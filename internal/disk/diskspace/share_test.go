package diskspace

import "testing"

// fill writes in steps until the share or the reserve stops it, and returns the number of steps.
func fill(u *Usage, s *Share, step Amount, limit int64) (steps int64) {
	for ; steps < limit && !s.Update(*u) && !u.IsLow(); steps++ {
		u.Free -= step.Bytes
		u.FreeFiles -= step.Files
	}

	return steps
}

func TestShareLeavesRoomForOthers(t *testing.T) {
	// Each step takes a thousandth of the disk, whose reserve is 50 steps.
	for name, test := range map[string]struct {
		step     Amount
		perWrite int64
		files    int64
	}{
		"one large write":        {Amount{Bytes: 1 << 20}, 1000, 1e6},
		"many small writes":      {Amount{Bytes: 1 << 20}, 3, 1e6},
		"empty files":            {Amount{Files: 1000}, 3, 1e6},
		"no fixed inodes, Btrfs": {Amount{Bytes: 1 << 20, Files: 1}, 3, 0},
	} {
		t.Run(name, func(t *testing.T) {
			disk := Usage{Size: 1000 << 20, Free: 1000 << 20, Files: test.files, FreeFiles: test.files}

			for _, want := range []int64{760, 152} { // two users
				var held int64

				for steps := test.perWrite; steps == test.perWrite; held += steps {
					share := &Share{Held: Amount{Bytes: held * test.step.Bytes, Files: held * test.step.Files}}
					steps = fill(&disk, share, Amount{test.step.Bytes, min(test.step.Files, test.files)}, test.perWrite)
				}

				if held < want-1 || held > want+1 {
					t.Errorf("a user got %d thousandths of the disk, want %d", held, want)
				}
			}
		})
	}
}

func TestShareIsNotRaisedByAWriteThatIsUndone(t *testing.T) {
	disk := Usage{Size: 1000 << 20, Free: 300 << 20}
	share := &Share{}
	share.Update(disk)

	disk.Free = disk.Size

	if got := fill(&disk, share, Amount{Bytes: 1 << 20}, 1000); got != 761 {
		t.Errorf("got %d MiB, want 761", got)
	}
}
