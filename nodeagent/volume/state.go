package volume

// Label says for which volume data was created. It is stored beside the data.
type Label struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	// IsNew is set from the creation until a server knows of the data. No pod has used such data.
	IsNew bool `json:"new,omitempty"`
	// IsUnconfirmed is set while pods wait for a decision after a restore. Only a server can end that wait.
	IsUnconfirmed bool `json:"unconfirmed,omitempty"`
}

func (l Label) String() string { return l.Namespace + "/" + l.Name }

// NamesOther reports whether the data was created for another volume than the given one. A missing label names none.
func (l Label) NamesOther(namespace, name string) bool {
	return l.Name != "" && (l.Namespace != namespace || l.Name != name)
}

// State is what a node has under the ID of a volume's data.
type State struct {
	Label     Label  // zero if it is missing or unreadable
	Path      string // of the data, for messages
	Exists    bool
	IsMounted bool   // for pods; a mount for a copy alone does not count
	Size      int64  // of the file system in bytes; 0 if it is unreadable
	Damage    string // what is wrong with the file system, and how to repair it
	IsBroken  bool   // it is mounted, and has become read-only after errors

	IsSealed   bool // the data exists, but is set aside as the source of a move
	IsIncoming bool // the node has received a part of the data, or all; that does not count for Exists

	SpacePercent  int // used; 0 if it is unknown
	InodesPercent int // used; 0 if it is unknown
}
