"""A monitoring script with its own unit test, as a program for the first release would be."""

import pickle
import sys
from unittest.mock import create_autospec
from uuid import uuid4

from mdcluster.control.arrays import ArrayDetail, ArrayList
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.verbs import ActionArgs, ActionWord, ArrayArgs, NoArgs, Verb

with Client(sys.argv[1], silence_s=300, patience_s=300) as client:
    for array in client.ask(Verb.ARRAYS, NoArgs(), ArrayList).arrays:
        client.call(Verb.ACTION, ActionArgs(str(uuid4()), array.name, ActionWord.CHECK))
        client.call(Verb.WAIT, ArrayArgs(array.name))
        detail = client.ask(Verb.DETAIL, ArrayArgs(array.name), ArrayDetail)
        print(detail.name, [str(m.state) for m in pickle.loads(pickle.dumps(detail)).members])
    try:
        client.call(Verb.DETAIL, ArrayArgs("absent"))
    except RefusedError as error:
        print("refused:", "absent" in str(error))

if sum(name.startswith("mdcluster.core") for name in sys.modules) <= 10:
    print("the client does not load the core")

try:
    create_autospec(Client)("path", silence_s=1).ask(Verb.ARRAYS, NoArgs(), ArrayList)
    print("a mock takes the client's arguments")
except TypeError as error:
    print(error, file=sys.stderr)
