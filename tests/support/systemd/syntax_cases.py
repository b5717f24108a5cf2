"""Contents of an `EnvironmentFile=`, each with the value that systemd gives to the variable X."""

SYSTEMD_READS = {
    "X=plain\n": "plain",
    "  X = two words \t\r\n": "two words",
    "X=\nY=1": "",
    "X=1\nX=2": "2",
    "export X=1\n": None,
    "\ufeffX=1\n": None,
    "#X=1\n;X=2\nX\n": None,
    "X=3 # members\n": "3 # members",
    "X='3' # members\n": "3# members",
    "X=pa\\ss\\\\word\\ \n": "pass\\word ",
    "X=one\\\ntwo\n": "onetwo",
    "X=end\\": "end",
    "X='pa\\\\ss'\n": "pa\\\\ss",
    'X="a\\nb\\$c\\\\d\\"e"\n': 'a\\nb$c\\d"e',
    "X='a' \"b\" c'd'\n": "abc'd'",
    "X='a\nY=b'\n": "a\nY=b",
    "Y='open\nX=1\n": None,
    "X=$HOME é\n": "$HOME é",
}
