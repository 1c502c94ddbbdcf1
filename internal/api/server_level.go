package api

// Level is the highest data format that this build can read and write. It increases with
// each version whose servers write data that the previous version would lose or misread.
// Versions of the same level can be exchanged freely. A cluster uses the lowest level of its
// servers, and new features that need a level start when all servers have it.
//
//	1  the format of the baseline, see internal/test/baseline
const Level = 1
