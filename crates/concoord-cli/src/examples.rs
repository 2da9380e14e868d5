//! The examples in the help of the everyday commands. `-h`, `--help` and `docs/reference/cli.md`
//! show them.

use clap::Command;

/// What an example does, and its command line. Only single quotes may group the words of the line.
type Example = (&'static str, &'static str);

/// The examples of each command that has any, the most usual one first.
pub(crate) const EXAMPLES: &[(&str, &[Example])] = &[
    (
        "concoord dev",
        &[
            ("Try a cluster with a counter", "concoord dev"),
            ("Host the classes of shop.py, and follow your edits", "concoord dev shop"),
            ("Keep the data after Ctrl-C", "concoord dev shop --data-dir ./data"),
        ],
    ),
    (
        "concoord replica",
        &[
            (
                "Create a cluster with the classes of shop.py, or start its replica again",
                "concoord replica -o shop -a 127.0.0.1 -p 14000",
            ),
            (
                "Add a second replica to that cluster",
                "concoord replica -b 127.0.0.1:14000 -a 127.0.0.1 -p 14001",
            ),
            (
                "Create a durable cluster: run this line on each of the three hosts",
                "concoord replica -o shop -p 14000 --data-dir /var/lib/concoord \
                 -b db1:14000,db2:14000,db3:14000",
            ),
        ],
    ),
    (
        "concoord status",
        &[
            ("Show the cluster on this host", "concoord status"),
            ("Show another cluster as JSON", "concoord status -b 10.0.0.1:14000 --json"),
            ("Wait until you may stop the next host", "concoord status --wait 10m"),
        ],
    ),
    (
        "concoord members",
        &[
            ("List the members", "concoord members -b 10.0.0.1:14000"),
            ("Remove a member", "concoord members remove 10.0.0.3:14000 -b 10.0.0.1:14000"),
            ("Give a learner a vote", "concoord members promote 10.0.0.4:14000 -b 10.0.0.1:14000"),
        ],
    ),
    (
        "concoord quota",
        &[
            ("Show the usage and the quotas", "concoord quota"),
            ("Change both quotas", "concoord quota --quota 50GiB --memory-quota 4GiB"),
            ("Drop events after 30 days", "concoord quota --events-keep 30d"),
        ],
    ),
    (
        "concoord console",
        &[
            ("Browse the objects of a folder", "concoord console -b ./data"),
            ("Browse a cluster, at port 9000", "concoord console -b 10.0.0.1:14000 --port 9000"),
        ],
    ),
    (
        "concoord call",
        &[
            ("Call a method of the cluster's default object", "concoord call increment"),
            (
                "Call deposit(50) of the account alice in a folder",
                "concoord call deposit '[50]' --class Account --name alice -b ./data",
            ),
            (
                "Pass arguments by name, and print the result as JSON",
                "concoord call deposit '{\"amount\": 50}' --class Account --name alice --json",
            ),
            ("Read the arguments from standard input", "concoord call deposit - --class Account"),
        ],
    ),
    (
        "concoord objects",
        &[
            ("List the objects of a folder", "concoord objects -b ./data"),
            ("Show the attributes of an object", "concoord objects show Account alice --state"),
            ("Search through an index", "concoord objects find Order.by_customer bob"),
        ],
    ),
    (
        "concoord objects list",
        &[
            ("List all objects of a class", "concoord objects list Account -b ./data"),
            (
                "List the first ten names that start with a",
                "concoord objects list Account --prefix a --limit 10",
            ),
        ],
    ),
    (
        "concoord objects find",
        &[
            (
                "Show two attributes of each invoice",
                "concoord objects find Invoice --fields customer,cents -b ./data",
            ),
            (
                "Find the last 20 orders of bob in the order of an index",
                "concoord objects find Order.by_customer bob --reverse --limit 20",
            ),
            (
                "Count the orders of each customer",
                "concoord objects find Order.by_customer --distinct --counts",
            ),
        ],
    ),
    (
        "concoord objects events",
        &[
            ("Print the new events of one object", "concoord objects events Account alice"),
            ("Print the new events of all accounts", "concoord objects events Account --all"),
        ],
    ),
    (
        "concoord objects exists",
        &[("Test for an object in a script", "concoord objects exists Account alice -b ./data")],
    ),
    (
        "concoord objects show",
        &[
            ("Show who holds a lock, and who waits", "concoord objects show Lock deploy"),
            ("Show the attributes of an object", "concoord objects show Account alice --state"),
            (
                "Show a part of a large object",
                "concoord objects show Account alice --state --path entries.249.note",
            ),
        ],
    ),
    (
        "concoord objects history",
        &[
            (
                "Show who has changed an object in the last hour",
                "concoord objects history Account alice --since 1h",
            ),
            (
                "Follow what the clients with the token web do",
                "concoord objects history --token web --follow",
            ),
        ],
    ),
    (
        "concoord objects edit",
        &[
            (
                "Change two values, but only if the invoice is still open",
                "concoord objects edit Invoice 17 status=paid data.cents=500 --expect status=open",
            ),
            (
                "Give values in JSON",
                "concoord objects edit Invoice 17 note:=null 'tags:=[\"late\"]' \
                 'due:={\"$date\": \"2030-06-01\"}'",
            ),
        ],
    ),
    (
        "concoord objects remove",
        &[
            ("Remove an object", "concoord objects remove Account alice -b ./data"),
            ("Also erase its events and its history", "concoord objects remove User ada --erase"),
        ],
    ),
    (
        "concoord objects restore",
        &[
            (
                "Put two objects back as they are in a backup",
                "concoord objects restore Account alice bob --backup monday.backup",
            ),
            (
                "Show what would change if an order returned to its state of 14:05",
                "concoord objects restore Order 17 --backup s3://backups/shop --at 14:05 --dry-run",
            ),
        ],
    ),
    (
        "concoord worker",
        &[
            ("Run the tasks of the variable jobs in billing.py", "concoord worker billing:jobs"),
            (
                "Run up to 50 jobs at a time, from another cluster",
                "concoord worker billing:jobs -c 50 -b 10.0.0.1:14000",
            ),
        ],
    ),
    (
        "concoord jobs",
        &[
            ("Count the jobs of each queue", "concoord jobs -b ./data"),
            ("List the dead jobs of a queue", "concoord jobs list payments --state dead"),
            ("Show the steps and errors of a job", "concoord jobs show payments order-17"),
            ("Run all dead jobs of a queue again", "concoord jobs retry payments --state dead"),
        ],
    ),
    (
        "concoord check",
        &[
            ("Check the classes of shop.py", "concoord check shop"),
            ("Check two classes, and print JSON", "concoord check shop.Product shop.Order --json"),
        ],
    ),
    (
        "concoord upgrade",
        &[
            ("Switch the cluster to the present shop.py", "concoord upgrade shop"),
            ("Try the migration, and change nothing", "concoord upgrade shop --rehearse"),
            ("Rename a class", "concoord upgrade --rename hits.Hits=stats.Visits"),
            ("Return to the code before the last upgrade", "concoord upgrade --rollback"),
        ],
    ),
    (
        "concoord snapshot save",
        &[
            ("Back up a folder", "concoord snapshot save monday.backup -b ./data"),
            ("Back up a cluster", "concoord snapshot save monday.backup -b 10.0.0.1:14000"),
        ],
    ),
    (
        "concoord restore",
        &[
            (
                "Replace the data of a folder by a backup",
                "concoord restore monday.backup -b ./data --replace",
            ),
            ("Move a folder into a new cluster", "concoord restore ./data -b 10.0.0.1:14000"),
            (
                "Show what a return to 14:05 would replace",
                "concoord restore s3://backups/shop --at 14:05 --dry-run -b 10.0.0.1:14000",
            ),
        ],
    ),
    (
        "concoord export",
        &[
            ("Write all objects of a folder to a file", "concoord export -b ./data -o all.jsonl"),
            ("Print the accounts in a backup", "concoord export Account --backup monday.backup"),
        ],
    ),
    (
        "concoord sql",
        &[
            ("List the tables", "concoord sql -b ./data"),
            (
                "Add up the invoices of each customer",
                "concoord sql -b ./data 'SELECT customer, sum(cents) FROM Invoice GROUP BY 1'",
            ),
            (
                "Write a table of a backup to a file",
                "concoord sql --backup monday.backup 'SELECT * FROM Invoice' -o invoices.csv",
            ),
        ],
    ),
    (
        "concoord key client",
        &[
            (
                "Let a web server call all products and orders",
                "concoord key client web --call 'Product/*' --call 'Order/*' -o web.token",
            ),
            (
                "Let a report read all objects for 90 days",
                "concoord key client report --read '*' --expires 90d -o report.token",
            ),
        ],
    ),
];

/// Adds the examples to the help of the program's commands.
pub(crate) fn add_to(program: Command) -> Command {
    add_below(program, "concoord")
}

/// Returns the examples of a command such as `concoord objects list`, as the lines of a shell script.
pub(crate) fn script(full_name: &str) -> Option<String> {
    let (_, examples) = EXAMPLES.iter().find(|(name, _)| *name == full_name)?;
    let parts: Vec<String> =
        examples.iter().map(|(purpose, line)| format!("# {purpose}\n{line}")).collect();
    Some(parts.join("\n"))
}

fn add_below(command: Command, full_name: &str) -> Command {
    let command = command.mut_subcommands(|subcommand| {
        let name = format!("{full_name} {}", subcommand.get_name());
        add_below(subcommand, &name)
    });
    let Some(lines) = script(full_name) else { return command };
    let section = format!("Examples:\n  {}", lines.replace('\n', "\n  "));
    // The examples follow a note on the options, and precede the long list of exit codes.
    let short = match command.get_after_help() {
        Some(note) => format!("{note}\n\n{section}"),
        None => section.clone(),
    };
    let long = match command.get_after_long_help() {
        Some(exit_codes) => format!("{section}\n\n{exit_codes}"),
        None => short.clone(),
    };
    command.after_help(short).after_long_help(long)
}
