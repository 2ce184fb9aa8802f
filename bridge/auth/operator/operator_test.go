package operator

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
)

func newKey(t testing.TB, name string) *Key {
	t.Helper()
	k, err := Generate(name)
	await.NoError(t, err)
	return k
}

func TestSaveAndLoad(t *testing.T) {
	for _, name := range []string{"", "anna@desk"} {
		path := filepath.Join(t.TempDir(), "operator.key")
		k := newKey(t, name)
		await.NoError(t, k.Save(path))
		got, err := Load(path)
		if err != nil || got.Public() != k.Public() || got.Public().Name != name {
			t.Errorf("Load returned a different key, or an error: %v", err)
		}
		if st, _ := os.Stat(path); st.Mode().Perm() != 0o600 {
			t.Errorf("mode %04o, want 0600", st.Mode().Perm())
		}
		if err := newKey(t, "").Save(path); !errors.Is(err, fs.ErrExist) {
			t.Errorf("second Save: %v, want fs.ErrExist", err)
		}
		parsed, err := ParsePublic(k.Public().String())
		if err != nil || parsed != k.Public() {
			t.Errorf("ParsePublic(String()) = %v, %v; want the same key", parsed, err)
		}
		line, _ := os.ReadFile(path)
		if _, err := ParsePublic(string(line)); err == nil || !strings.Contains(err.Error(), "cistern operator") {
			t.Errorf("ParsePublic of the secret key: %v, want the command that prints the public one", err)
		}
	}
	if _, err := Generate("two words"); err == nil {
		t.Error("Generate accepted a name with a space")
	}
}

func TestKeyFromNotepad(t *testing.T) {
	k := newKey(t, "anna")
	path := filepath.Join(t.TempDir(), "operator.key")
	if err := os.WriteFile(path, []byte("\ufeff"+privateFormat.Encode(k.private.Seed())+" anna \r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := Load(path); err != nil || got.Public() != k.Public() {
		t.Errorf("got the error %v, or another key", err)
	}
}

func TestKeyIsNotPrinted(t *testing.T) {
	k := newKey(t, "anna")
	j, err := json.Marshal(struct{ K *Key }{k})
	await.NoError(t, err)
	out := fmt.Sprintf("%v %x %s %d %#v %+v %s", k, k, k, k, k, struct{ Key *Key }{k}, j)
	for _, secret := range []string{fmt.Sprintf("%x", k.private[:8]), strings.Trim(fmt.Sprint(k.private[:4]), "[]"), privateFormat.Prefix} {
		if strings.Contains(out, secret) {
			t.Errorf("the output contains the secret %q: %s", secret, out)
		}
	}
}

func TestSign(t *testing.T) {
	a, b, removed := newKey(t, "a"), newKey(t, "b"), newKey(t, "removed")
	all := PublicKeys{a.Public(), b.Public()}
	for name, test := range map[string]struct {
		context, message, signature string
		want                        string // name of the operator; "" for ErrSignature
	}{
		"first key":           {"c", "m", a.Sign("c", []byte("m")), "a"},
		"second key":          {"c", "m", b.Sign("c", []byte("m")), "b"},
		"removed key":         {"c", "m", removed.Sign("c", []byte("m")), ""},
		"other message":       {"c", "n", a.Sign("c", []byte("m")), ""},
		"other context":       {"d", "m", a.Sign("c", []byte("m")), ""},
		"no signature":        {"c", "m", "", ""},
		"truncated signature": {"c", "m", a.Sign("c", []byte("m"))[:20], ""},
		"only the key ID":     {"c", "m", a.Public().ID() + ".", ""},
	} {
		by, err := all.Verify(test.context, []byte(test.message), test.signature)
		if by.Name != test.want || (err != nil) != (test.want == "") || (err != nil && !errors.Is(err, ErrSignature)) {
			t.Errorf("%s: got %q, %v, want %q", name, by.Name, err, test.want)
		}
	}
}

func TestRows(t *testing.T) {
	k := newKey(t, "anna")
	all := PublicKeys{newKey(t, "").Public(), k.Public()}
	row := Row{Table: "users", Site: "plant-7", Key: "press-7", Revision: 3, Value: []byte("hash\nsecond line")}
	sealed := k.Seal(row)
	location := Row{Table: "users", Site: "plant-7", Key: "press-7"}
	got, by, err := all.Open(location, sealed)
	if err != nil {
		t.Fatal(err)
	}
	type summary struct {
		Name     string
		Revision uint64
		Value    string
	}
	gotSummary := summary{by.Name, got.Revision, string(got.Value)}
	wantSummary := summary{Name: "anna", Revision: 3, Value: string(row.Value)}
	if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
		t.Errorf("opened row (-want +got):\n%s", diff)
	}
	if string(Value(sealed)) != string(row.Value) || Revision(sealed) != 3 {
		t.Errorf("got value %q, revision %d, want %q, 3", Value(sealed), Revision(sealed), row.Value)
	}
	for name, test := range map[string]struct {
		place  Row
		sealed string
	}{
		"other table":    {Row{Table: "site-config", Site: "plant-7", Key: "press-7"}, string(sealed)},
		"other site":     {Row{Table: "users", Site: "plant-8", Key: "press-7"}, string(sealed)},
		"other key":      {Row{Table: "users", Site: "plant-7", Key: "press-8"}, string(sealed)},
		"other revision": {location, strings.Replace(string(sealed), " 3 ", " 4 ", 1)},
		"other value":    {location, string(sealed) + "x"},
		"not signed":     {location, "hash"},
		"empty":          {location, ""},
	} {
		if _, _, err := all.Open(test.place, []byte(test.sealed)); !errors.Is(err, ErrSignature) {
			t.Errorf("%s: got %v, want ErrSignature", name, err)
		}
	}
	if string(Value([]byte("hash"))) != "hash" || Revision([]byte("hash")) != 0 {
		t.Error("an unsigned value must be returned unchanged, with revision 0")
	}
}

func TestMayReplace(t *testing.T) {
	location := Row{Table: "users", Site: "s", Key: "u"}
	k, other := newKey(t, ""), newKey(t, "")
	seal := func(k *Key, revision uint64, value string) string {
		return string(k.Seal(Row{Table: "users", Site: "s", Key: "u", Revision: revision, Value: []byte(value)}))
	}
	for name, test := range map[string]struct {
		old, new string
		want     bool
	}{
		"first value":                   {"", "x", true},
		"newer revision":                {seal(k, 1, "a"), seal(k, 2, "b"), true},
		"older revision":                {seal(k, 2, "b"), seal(k, 1, "a"), false},
		"other value, same revision":    {seal(k, 2, "b"), seal(k, 2, "a"), false},
		"the same again":                {seal(k, 2, "b"), seal(k, 2, "b"), true},
		"unsigned over signed":          {seal(k, 2, "b"), "x", false},
		"unsigned deletion of signed":   {seal(k, 2, "b"), "", false},
		"unknown operator":              {seal(k, 2, "b"), seal(other, 3, "x"), false},
		"signed deletion":               {seal(k, 2, "b"), seal(k, 3, ""), true},
		"older value after a deletion":  {seal(k, 3, ""), seal(k, 2, "b"), false},
		"signed over unsigned":          {"x", seal(k, 1, "a"), true},
		"signed over a forged revision": {seal(other, 9, "x"), seal(k, 1, "a"), true},
		"unsigned over unsigned":        {"x", "y", true},
	} {
		if got := (PublicKeys{k.Public()}).MayReplace(location, []byte(test.old), []byte(test.new)); got != test.want {
			t.Errorf("%s: got %t, want %t", name, got, test.want)
		}
	}
	if got := (PublicKeys{}).MayReplace(location, []byte(seal(k, 2, "b")), []byte("x")); !got {
		t.Errorf("without operators: got %t, want true", got)
	}
}
