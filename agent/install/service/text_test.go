package service

import "testing"

func TestSet(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"no table", "# a\n[log]\nlevel = \"info\"", "# a\n[log]\nlevel = \"info\"\n\n[site]\njoin = [\"a\"]\n"},
		{"empty table", "[site] # x\n\n# b\n[log]\n", "[site] # x\njoin = [\"a\"]\n\n# b\n[log]\n"},
		{"after the last key", "[site]\nzone = \"z\" # x\n\n[site.sub]\nk = 1\n", "[site]\nzone = \"z\" # x\njoin = [\"a\"]\n\n[site.sub]\nk = 1\n"},
		{"several lines", "[site]\njoin = [\n \"x\", # x\n]\n\n# c\nzone = \"z\"\n", "[site]\njoin = [\"a\"]\n\n# c\nzone = \"z\"\n"},
		{"dotted", "site.zone = \"z\"\n[log]\n", "site.zone = \"z\"\nsite.join = [\"a\"]\n[log]\n"},
		{"in a comment", "# [site]\n# join = []\n", "# [site]\n# join = []\n\n[site]\njoin = [\"a\"]\n"},
		{"Windows", "[site]\r\njoin = []\r\n\r\n[log]\r\n", "[site]\r\njoin = [\"a\"]\n\r\n[log]\r\n"},
		{"inline table", "site = {zone = \"z\"}\n", ""},
		{"no TOML", "[site\n", ""},
	} {
		got, err := Set([]byte(c.text), "site.join", []string{"a"})
		if string(got) != c.want || (err != nil) != (c.want == "") {
			t.Errorf("%s: got %q, %v; want %q", c.name, got, err, c.want)
		}
	}
}

func TestRemove(t *testing.T) {
	text := "[mqtt]\nacl_file = \"a\"\nqos = 1\n\n[[mqtt.listener]]\n# why\naddress = \":1\"\n\n[[mqtt.listener]]\naddress = \":2\"\n\n[log]\n"
	got, err := Remove([]byte(text), "mqtt.listener", "mqtt.acl_file", "mqtt.q")
	if want := "[mqtt]\nqos = 1\n# why\n\n[log]\n"; string(got) != want || err != nil {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}
