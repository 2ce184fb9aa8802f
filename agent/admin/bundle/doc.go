// Package bundle collects the state of a gateway for a support request, as files in one archive. Begin with [Write].
package bundle
