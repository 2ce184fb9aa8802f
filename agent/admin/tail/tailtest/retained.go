// Package tailtest provides retained messages for the tests of their readers.
package tailtest

import (
	"maps"
	"slices"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// Retained holds retained messages by topic. It implements topics.Retained.
type Retained map[string]*record.Message

// CatchUp does nothing, and returns nil.
func (r Retained) CatchUp(metadata.PartitionID) error { return nil }

// Match returns all topics, whatever the filter.
func (r Retained) Match(string) []string { return slices.Collect(maps.Keys(r)) }

// Has reports whether a topic has a message.
func (r Retained) Has(topic string) bool { return r[topic] != nil }

// Peek returns a topic's message, or nil.
func (r Retained) Peek(topic string) *record.Message { return r[topic] }
