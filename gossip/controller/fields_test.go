package controller

import (
	"reflect"
	"slices"
	"testing"

	"cistern/gossip/metadata"
)

// TestPartitionStateFields checks equalState and Clone against every field of PartitionState, including
// fields added later. equalState ignores only the epochs and the ELR.
func TestPartitionStateFields(t *testing.T) {
	for i := range reflect.TypeFor[metadata.PartitionState]().NumField() {
		var before, after metadata.PartitionState
		name, f := reflect.TypeFor[metadata.PartitionState]().Field(i).Name, reflect.ValueOf(&after).Elem().Field(i)
		switch f.Kind() {
		case reflect.Bool:
			f.SetBool(true)
		case reflect.Int32, reflect.Int64:
			f.SetInt(1)
		case reflect.Slice:
			f.Set(reflect.MakeSlice(f.Type(), 0, 1))
			if !equalState(&before, &after) {
				t.Errorf("%s: an empty slice differs from nil", name)
			}
			f.SetLen(1)
			if copied := after.Clone(); reflect.ValueOf(copied).Field(i).Pointer() == f.Pointer() {
				t.Errorf("%s: Clone shares the slice", name)
			}
		case reflect.Struct:
			f.Field(0).SetString("x")
		default:
			t.Fatalf("%s is a %s: add a case to this test", name, f.Kind())
		}
		if equalState(&before, &after) != slices.Contains(unversionedFields, name) {
			t.Errorf("%s: equalState ignores a change", name)
		}
	}
}
