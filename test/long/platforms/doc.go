// Package platforms tests what Isthmus installs against the code and schemas of other projects' controllers.
//
// It is a module of its own, so that those stay out of the product's go.mod.
package platforms
