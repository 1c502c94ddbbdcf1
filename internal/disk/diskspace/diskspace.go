// Package diskspace measures file systems, and defines the part of a disk that is reserved for the daemons.
package diskspace

// Usage is the state of a file system. Files is 0 if their number is not fixed, as with Btrfs.
type Usage struct {
	Size      int64 // bytes
	Free      int64 // bytes that every user may write
	RootOnly  int64 // further free bytes, which only root may write
	Files     int64 // inodes
	FreeFiles int64
}

// The reserve is a twentieth of a disk, up to these amounts.
const (
	maxReservedBytes = 4 << 30
	maxReservedFiles = 100_000
)

// IsLow reports whether only the reserve of the daemons is left. Nothing may then grow on behalf of a workload.
func (u Usage) IsLow() bool {
	free := u.freeBeyondReserve()
	return free.Bytes < 0 || free.Files < 0
}

func (u Usage) freeBeyondReserve() Amount {
	return Amount{
		Bytes: u.Free - min(u.Size/20, maxReservedBytes),
		Files: u.FreeFiles - min(u.Files/20, maxReservedFiles),
	}
}
