// What is wrong and what to do: a box for each cause. Notes are at the end of the page.

import {field, fill, list, setProse, setText} from './dom.js'
import * as human from './human.js'

const copiedTime = 2000 // milliseconds for which the button says that it has copied

const notes = document.getElementById('notes')

export function showProblems(view) {
  const isNote = p => p.severity === 'info'
  // Problems may share a code, and a headline may hold a changing figure. A new key would close the details.
  const keyOf = p => `${p.code} ${view.problems.filter(other => other.code === p.code).indexOf(p)}`
  list(document.getElementById('problems'), view.problems.filter(p => !isNote(p)), keyOf, 'problem', showProblem)
  list(notes.querySelector('ul'), view.problems.filter(isNote), keyOf, 'problem', showProblem)
  const count = view.problems.filter(isNote).length
  setText(notes.querySelector('summary'), human.plural(count, 'note'))
  notes.hidden = !count
}

function showProblem(item, problem) {
  item.dataset.severity = problem.severity
  fill(item, {headline: headline(problem), age: problem.seconds < 0 ? '' : `for ${human.seconds(problem.seconds)}`})
  const details = item.querySelector('.details'), lines = [...problem.details, ...(problem.consequences ?? []).flatMap(consequenceLines)]
  details.hidden = !lines.length
  list(details.lastElementChild, lines, (_, i) => i, 'line', setProse)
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

// consequenceLines includes the hint only for an error. Otherwise the hint of the cause is enough.
function consequenceLines(problem) {
  return [`${headline(problem)}. ${problem.severity === 'error' ? problem.hint : ''}`, ...problem.details]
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
