package health

import (
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/gossip"
	"cistern/gossip/quorum"
	"cistern/gossip/vip"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// Package api mirrors some types of the engines. The compiler checks their fields where they are converted,
// but it ignores tags.
func TestMirrorsHaveTheSameJSON(t *testing.T) {
	for _, pair := range [][2]any{
		{api.StoreStats{}, segstore.Stats{}},
		{api.Loss{}, segstore.Loss{}},
		{api.ReplicaStats{}, replica.Stats{}},
		{api.MissingRange{}, replica.StarvedRange{}},
		{api.Quorum{}, quorum.Status{}},
		{api.VirtualIP{}, vip.Status{}},
		{api.Meta{}, gossip.Meta{}},
		{api.Layers{}, config.Layers{}},
	} {
		mirror, original := jsonFields(pair[0]), jsonFields(pair[1])
		if diff := cmp.Diff(original, mirror); diff != "" {
			t.Errorf("fields of %T, which mirrors %T (-want +got):\n%s", pair[0], pair[1], diff)
		}
	}
}

// jsonFields returns the name and the tag of each field of a struct that is part of its JSON.
func jsonFields(v any) (all []string) {
	for _, f := range reflect.VisibleFields(reflect.TypeOf(v)) {
		if tag := f.Tag.Get("json"); tag != "-" {
			all = append(all, f.Name+" "+tag)
		}
	}
	return all
}
