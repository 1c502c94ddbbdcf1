package state

import "github.com/clusterd/terraform-provider-clusterd/internal/api"

// NewContentSource returns the configs and secrets of a namespace, with their versions. decode returns nil for an
// object that it cannot decode.
func (s *Snapshot) NewContentSource(namespace string, decode func(*Object) api.Any) api.ContentSource {
	return api.ContentSource{
		Namespace: namespace,
		Find: func(ref api.Ref) api.Any {
			kind, _ := FindKind(ref.Kind) // a config, a secret or a version
			if o := s.Get(kind.Key(namespace, ref.Name)); o != nil {
				return decode(o)
			}

			return nil
		},
		ListVersions: func(of string) (versions []*api.Content) {
			s.EachWhereIn(Contents, namespace, "of", of, func(o *Object) bool {
				if version, isDecoded := decode(o).(*api.Content); isDecoded {
					versions = append(versions, version)
				}

				return true
			})

			return versions
		},
	}
}
