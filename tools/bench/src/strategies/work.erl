%% Plays workloads of `rekindle-bench strategies` under supervisors of Erlang/OTP. Each line of `work.terms` is one run:
%% {Strategy, Patience, [{Role, Steps}], [{Role, Step, After}]}, in milliseconds. The last are crashes: each comes once, so long
%% after the beginning of that step.
-module(work).
%% The callbacks of the supervisor, and of the `gen_server` that plays a role.
-export([main/0, init/1, handle_continue/2, handle_cast/2]).

main() ->
    process_flag(trap_exit, true),
    {ok, Runs} = file:consult("work.terms"),
    lists:foreach(fun run/1, Runs),
    halt(0).

run({Strategy, Patience, Roles, Crashes}) ->
    ets:new(counts, [named_table, public, {write_concurrency, true}]),
    [ets:insert(counts, {Key, 0}) || Key <- [starts, sent, received, hit]],
    [plan(Crash) || Crash <- Crashes],
    Begin = erlang:monotonic_time(microsecond),
    {ok, Supervisor} = supervisor:start_link(?MODULE, {Strategy, Roles}),
    Outcome = await([Role || {Role, _} <- Roles], Patience, {0, Begin}),
    Took = erlang:monotonic_time(microsecond) - Begin,
    unlink(Supervisor),
    Down = monitor(process, Supervisor),
    exit(Supervisor, shutdown),
    receive {'DOWN', Down, _, _, _} -> ok end,
    Counts = [count(Key) || Key <- [starts, sent, received, hit]],
    io:format("~s ~b ~b ~b ~b ~b~n", [Outcome, Took | Counts]),
    ets:delete(counts).

count(Key) -> ets:lookup_element(counts, Key, 2).

plan({Role, Step, After}) ->
    ets:insert(counts, {{crashes, Role, Step}, [After | planned(Role, Step)]}).

planned(Role, Step) ->
    case ets:lookup(counts, {crashes, Role, Step}) of
        [] -> [];
        [{_, Crashes}] -> Crashes
    end.

crash_if_due(Role, Step) ->
    case planned(Role, Step) of
        [] -> ok;
        [After | Later] ->
            sleep(After),
            ets:insert(counts, {{crashes, Role, Step}, Later}),
            ets:update_counter(counts, hit, 1),
            exit(self(), kill)
    end.

%% Until every role is done, or nothing has happened for too long.
await(Roles, Patience, {Last, Since}) ->
    timer:sleep(1),
    Now = erlang:monotonic_time(microsecond),
    Marks = count(starts) + count(sent) + count(received),
    Restarted = count(hit) > 0 andalso count(starts) >= length(Roles) + count(hit),
    case lists:all(fun(Role) -> ets:lookup(counts, Role) =:= [{Role, done}] end, Roles) of
        true -> "done";
        false when Marks =/= Last -> await(Roles, Patience, {Marks, Now});
        false when Now - Since > Patience * 1000, Restarted -> "stuck";
        false when Now - Since > (Patience + 60000) * 1000 -> "stuck";
        false -> await(Roles, Patience, {Last, Since})
    end.

init({role, Role, Steps}) ->
    ets:insert(counts, {Role, plays}),
    ets:update_counter(counts, starts, 1),
    {ok, {Role, 0, Steps, []}, {continue, step}};
init({Strategy, Roles}) ->
    Child = fun({Role, Steps}) ->
        Start = {gen_server, start_link, [{local, Role}, ?MODULE, {role, Role, Steps}, []]},
        #{id => Role, start => Start, shutdown => brutal_kill}
    end,
    {ok, {#{strategy => Strategy, intensity => 100000, period => 1}, [Child(Role) || Role <- Roles]}}.

%% The state of a role: its name, the number of its next step, the steps from there on, and what it has heard before its time.
handle_continue(step, {Role, Number, _, _} = State) ->
    crash_if_due(Role, Number),
    play(State).

handle_cast(Message, {Role, Number, Steps, Heard}) ->
    play({Role, Number, Steps, [Message | Heard]}).

play({Role, _, [], _} = State) ->
    ets:insert(counts, {Role, done}),
    {noreply, State};
play({Role, Number, [{send, Work, To, Label} | Steps], Heard}) ->
    work(Work),
    tell(To, {Role, Label}),
    did(sent, {Role, Number + 1, Steps, Heard});
play({Role, Number, [{hear, From, Label} | Steps], Heard} = State) ->
    case lists:member({From, Label}, Heard) of
        true -> did(received, {Role, Number + 1, Steps, lists:delete({From, Label}, Heard)});
        false -> {noreply, State}
    end.

did(What, State) ->
    ets:update_counter(counts, What, 1),
    {noreply, State, {continue, step}}.

work({fetch, Port, Milliseconds}) ->
    {ok, Socket} = gen_tcp:connect({127, 0, 0, 1}, Port, [binary, {active, false}]),
    ok = gen_tcp:send(Socket, io_lib:format("GET /~b HTTP/1.0\r\n\r\n", [Milliseconds])),
    <<"HTTP/1.0 200", _/binary>> = page(Socket, <<>>),
    gen_tcp:close(Socket);
work(Milliseconds) ->
    sleep(Milliseconds).

%% A timer fires at the first tick of the millisecond clock after it is due, which would add a tenth to a short unit of work.
%% So the process sleeps a millisecond less, and yields until the exact time.
sleep(Milliseconds) ->
    End = erlang:monotonic_time(microsecond) + round(Milliseconds * 1000),
    timer:sleep(max(trunc(Milliseconds) - 1, 0)),
    yield_until(End).

yield_until(End) ->
    case erlang:monotonic_time(microsecond) >= End of
        true -> ok;
        false -> erlang:yield(), yield_until(End)
    end.

page(Socket, Read) ->
    case gen_tcp:recv(Socket, 0) of
        {ok, More} -> page(Socket, <<Read/binary, More/binary>>);
        {error, closed} -> Read
    end.

%% Whoever is being started hears it a moment later.
tell(To, Message) ->
    case whereis(To) of
        undefined -> timer:sleep(1), tell(To, Message);
        Pid -> gen_server:cast(Pid, Message)
    end.
