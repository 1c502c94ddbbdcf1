package diskspace

// Amount is a part of a file system.
type Amount struct {
	Bytes int64
	Files int64 // inodes
}

// Share limits one user of a file system while it writes. The user may have four fifths of its room: what it holds,
// plus what is free beyond the reserve. So a single user gets most of the disk, the largest one is stopped first, and
// each smaller one still finds room (Choudhury and Hahne, "Dynamic queue length thresholds", 1998).
type Share struct {
	Held Amount // before the user began to write

	// mostFree is the maximum, and not the first measurement: a user could otherwise start while another of its writes
	// occupies the disk, and then take that space, too.
	mostFree Amount
}

// Update takes in a measurement, and returns whether the user must stop. Call it before and during the write.
func (s *Share) Update(u Usage) (isExceeded bool) {
	free := u.freeBeyondReserve()
	s.mostFree.Bytes = max(s.mostFree.Bytes, free.Bytes)
	s.mostFree.Files = max(s.mostFree.Files, free.Files)

	lacksBytes := free.Bytes < (s.Held.Bytes+s.mostFree.Bytes)/5
	lacksFiles := u.Files > 0 && free.Files < (s.Held.Files+s.mostFree.Files)/5

	return lacksBytes || lacksFiles
}
