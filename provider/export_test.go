package provider

// BeginRequest makes Terraform look busy until end is called.
func (s *Server) BeginRequest() (end func()) { return s.beginRequest() }
