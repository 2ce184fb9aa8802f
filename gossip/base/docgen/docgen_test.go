package docgen

import "testing"

func TestProse(t *testing.T) {
	for text, want := range map[string]string{
		"Set max_bytes in\n[storage], or --wide.":          "Set `max_bytes` in `[storage]`, or `--wide`.",
		"Run `cistern tail --from a_b`.":                   "Run `cistern tail --from a_b`.",
		`Such as ["a", "b"], or "*", or "x".`:              "Such as `[\"a\", \"b\"]`, or `\"*\"`, or `\"x\"`.",
		`With a = ["b", { c = "d" }], see "cistern send".`: "With `a = [\"b\", { c = \"d\" }]`, see `cistern send`.",
		"See docs/guarantees.md.":                          "See [docs/guarantees.md](../guarantees.md).",
		"<b> costs $1 * 2":                                 `\<b> costs \$1 \* 2`,
	} {
		if got := Prose(text); got != want {
			t.Errorf("%q:\ngot  %s\nwant %s", text, got, want)
		}
	}
}
