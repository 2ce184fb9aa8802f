// Small updates of the document. They change only what differs, so that scroll position, selection
// and focus stay, and nothing flickers. Texts are never parsed as HTML: many come from devices.

const fields = new WeakMap() // the elements with data-field, by their root

// field returns the element with this data-field in root.
export function field(root, name) {
  if (!fields.has(root)) fields.set(root, {})
  return fields.get(root)[name] ??= root.querySelector(`[data-field="${name}"]`)
}

// fill sets the texts of fields in root. "-" stands for an unknown value: a narrow page leaves it out.
export function fill(root, texts) {
  for (const [name, text] of Object.entries(texts)) {
    const element = field(root, name)
    setText(element, text)
    element.toggleAttribute('data-unknown', text === '-' || text === undefined)
  }
}

export function setText(element, text) {
  text = String(text ?? '')
  if (element.textContent !== text) element.textContent = text
}

// setProse is setText for a text that has commands between backquotes.
export function setProse(element, text) {
  if (element.textContent === text.replaceAll('`', '')) return
  element.replaceChildren(...text.split('`').map((part, i) => {
    if (i % 2 === 0) return part
    const code = document.createElement('code')
    code.textContent = part
    return code
  }))
}

// showText is setText for an element that is hidden without a text.
export function showText(element, text) {
  setText(element, text)
  element.hidden = !text
}

// make returns a new copy of the element in a template.
export function make(template) {
  return document.getElementById(template).content.firstElementChild.cloneNode(true)
}

// list makes one child of parent for each item, from a template. update sets its content. Children are
// kept by the item's key.
export function list(parent, items, keyOf, template, update) {
  const focused = document.activeElement
  const unused = new Map()
  for (const child of [...parent.children]) {
    if (unused.has(child.dataset.key)) child.remove()
    else unused.set(child.dataset.key, child)
  }
  items.forEach((item, i) => {
    const key = String(keyOf(item, i))
    const child = unused.get(key) ?? make(template)
    unused.delete(key)
    child.dataset.key = key
    update(child, item)
    const there = parent.children[i]
    if (there !== child) parent.insertBefore(child, there ?? null)
  })
  for (const child of unused.values()) child.remove()
  if (focused !== document.activeElement && focused.isConnected) focused.focus({preventScroll: true})
}

// options sets the options of a select element, behind those of the document. The choice stays if it still exists.
export function options(select, values) {
  const own = [...select.options].filter(o => o.dataset.key !== undefined)
  if (own.map(o => o.value).join('\n') === values.join('\n')) return
  const chosen = select.value
  own.forEach(o => o.remove())
  for (const value of values) {
    const option = new Option(value, value)
    option.dataset.key = value
    select.add(option)
  }
  select.value = values.includes(chosen) ? chosen : select.options[0]?.value ?? ''
}
