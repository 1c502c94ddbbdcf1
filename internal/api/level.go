package api

// Level is the highest data format that this build can read and write. It increases with
// each version whose servers write data that the previous version would lose or misread.
// Versions of the same level can be exchanged freely. A cluster uses the lowest level of its
// servers, and new features that need a level start when all servers have it.
//
//	2  all binds share one guard key, instead of one per node; the deletion of a server
//	   leaves a marker, which a server of that name removes when it joins
//	3  objects have a claim in their meta, which older servers would remove when they write
//	   a status
//	4  objects have an origin in their meta, which is the same
//	5  routes, the network, access rules and external addresses, which the controllers of
//	   older servers would ignore
const Level = 5
