---
# The defaults of the retcd_ variables are in meta/argument_specs.yml. An inventory or ansible.cfg can override these as well.

# Pipelining also keeps private keys out of temporary files on the members.
ansible_pipelining: "{{ lookup('retcd.cluster.configured', 'pipelining', true) }}" # noqa: var-naming[no-role-prefix]
ansible_ssh_use_tty: "{{ lookup('retcd.cluster.configured', 'use_tty', false) }}" # noqa: var-naming[no-role-prefix]
ansible_python_interpreter: "{{ lookup('retcd.cluster.configured', 'INTERPRETER_PYTHON', 'auto_silent') }}" # noqa: var-naming[no-role-prefix]
