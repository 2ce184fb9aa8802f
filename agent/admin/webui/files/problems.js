// What is wrong and what to do: a box for each cause. Notes are at the end of the page.

import {field, fill, list, setProse, setText} from './dom.js'
import * as human from './human.js'

const copiedTime = 2000 // milliseconds for which the button says that it has copied

const notes = document.getElementById('notes')

export function showProblems(view) {
  const isNote = p => p.severity === 'info'
  list(document.getElementById('problems'), view.problems.filter(p => !isNote(p)), p => p.code, 'problem', showProblem)
  list(notes.querySelector('ul'), view.problems.filter(isNote), p => p.code, 'problem', showProblem)
  const count = view.problems.filter(isNote).length
  setText(notes.querySelector('summary'), human.plural(count, 'note'))
  notes.hidden = !count
}

function showProblem(item, problem) {
  item.dataset.severity = problem.severity
  fill(item, {headline: headline(problem), age: problem.seconds < 0 ? '' : `for ${human.seconds(problem.seconds)}`})
  const consequences = problem.consequences ?? []
  list(item.querySelector('.consequences'), consequences, c => c.code, 'line', (line, c) => setProse(line, consequenceText(c)))
  const details = item.querySelector('.details'), [first, ...more] = [...problem.details, ...consequences.filter(c => !isShort(c)).flatMap(c => c.details)]
  details.hidden = !first
  setProse(details.firstElementChild, first ?? '')
  list(details.lastElementChild, more, (_, i) => i, 'line', setProse)
  setProse(field(item, 'hint'), problem.hint)
  const command = field(item, 'command')
  setText(command, problem.command)
  command.parentElement.hidden = !problem.command
  command.nextElementSibling.onclick = event => copy(command, event.target)
}

// headline returns the headline of a problem with a capital, unless it begins with a name.
function headline({headline, title}) {
  return headline.startsWith(title) ? headline[0].toUpperCase() + headline.slice(1) : headline
}

// isShort reports whether the details of a consequence fit into its line. Others are at the end of the box.
function isShort({details}) {
  return details.length === 1 && details[0].length <= 80
}

// consequenceText includes the hint only for an error. Otherwise the hint of the cause is enough.
function consequenceText(problem) {
  const {details, severity, hint} = problem
  return `${headline(problem)}${isShort(problem) ? `: ${details[0]}` : ''}. ${severity === 'error' ? hint : ''}`
}

// copy puts a command on the clipboard. Browsers allow that only with HTTPS, or at localhost. Elsewhere it selects the command.
async function copy(command, button) {
  try {
    await navigator.clipboard.writeText(command.textContent)
    setText(button, 'Copied')
  } catch {
    getSelection().selectAllChildren(command)
    setText(button, 'Selected')
  }
  setTimeout(() => setText(button, 'Copy'), copiedTime)
}
